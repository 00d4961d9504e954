/* Append a commit to the journal, like `Journal._prepare_and_append` in storage/journal.py.

   Anything that needs preparation (a checkpoint, a pin, space in the ring) is left to the Python code. So is
   every error: `is_regular` then stays false, and the Python code writes a checkpoint before anything else. */
#include "speedups.h"

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

enum { FRAME_BYTES = 8, NAME_BYTES_MAX = 31, ENTRY_HEADER_BYTES_MAX = 64, CHANGE_HEADER_BYTES_MAX = 5 };

/* While threads take turns writing, their records should share a sync, which only Python turns do. */
enum { ALONE_COMMITS_MIN = 8 };

#define ATTRIBUTES(X) \
    X(lock) X(descriptor) X(syncs_commits) X(entry_bytes_max) X(is_regular) X(is_synced) X(position) X(sequence) \
    X(free_end) X(commits_left) X(last_writer) X(writer_streak) X(sync_errno) X(steady_number) X(name) \
    X(is_listed) X(is_pinned)
#define DECLARE_ATTRIBUTE(name) static Attribute name##_of = {#name, NULL, NULL, 0};
ATTRIBUTES(DECLARE_ATTRIBUTE)

static int64_t number(PyObject *object, Attribute *attribute) {
    PyObject *found = borrow_attribute(object, attribute);
    return found == NULL ? -1 : PyLong_AsLongLong(found);
}

static int is_true(PyObject *object, Attribute *attribute) { return borrow_attribute(object, attribute) == Py_True; }

int is_sole_writer(PyObject *journal) {
    if (!is_true(journal, &syncs_commits_of)) return 1;
    int64_t thread = (int64_t)(PyThread_get_thread_ident() >> 1), last = number(journal, &last_writer_of);
    if (last != thread) {
        set_attribute(journal, &last_writer_of, PyLong_FromLongLong(thread));
        set_attribute(journal, &writer_streak_of, PyLong_FromLong(last ? 0 : ALONE_COMMITS_MIN));
    }
    if (number(journal, &writer_streak_of) >= ALONE_COMMITS_MIN) return 1;
    increment_attribute(journal, &writer_streak_of, 1);
    return 0;
}

/* Return whether an entry of at most `size` bytes can be appended without preparation. */
static int is_prepared(PyObject *journal, PyObject *store, int64_t size) {
    return is_true(journal, &is_regular_of) && !number(journal, &sync_errno_of) && number(journal, &commits_left_of) > 0
           && is_true(store, &is_listed_of) && is_true(store, &is_pinned_of)
           && number(journal, &position_of) + size <= number(journal, &free_end_of);
}

/* Return the total size of the keys and values, or -1 unless each is bytes or None. */
static int64_t total_size(PyObject *const *changes, Py_ssize_t count) {
    int64_t size = 0;
    for (Py_ssize_t index = 0; index < count; index++) {
        if (PyBytes_CheckExact(changes[index])) size += PyBytes_GET_SIZE(changes[index]);
        else if (changes[index] != Py_None) return -1;
    }
    return size;
}

/* Write a key or value as MessagePack. */
static unsigned char *put_change(unsigned char *to, PyObject *change) {
    if (change == Py_None) return put_big_endian(to, 0xc0, 1);
    size_t length = (size_t)PyBytes_GET_SIZE(change);
    int width = length <= UINT8_MAX ? 1 : length <= UINT16_MAX ? 2 : 4;
    *to++ = (unsigned char)(0xc4 + width / 2); /* bin 8, 16 or 32 */
    to = put_big_endian(to, length, width);
    return (unsigned char *)memcpy(to, PyBytes_AS_STRING(change), length) + length;
}

/* Serialize a `journal_format.JournalEntry` as a frame, and return its size, or 0 on failure. */
static size_t put_entry(unsigned char *frame, PyObject *journal, PyObject *name, PyObject *const *changes, Py_ssize_t count) {
    int64_t sequence = number(journal, &sequence_of), steady = number(journal, &steady_number_of);
    Py_ssize_t name_size;
    const char *text = name == NULL ? NULL : PyUnicode_AsUTF8AndSize(name, &name_size);
    if (text == NULL || name_size > NAME_BYTES_MAX) return 0;
    unsigned char *body = frame + FRAME_BYTES, *to = body;
    *to++ = 0x95; /* an array of five */
    *to++ = 0xcf; /* uint 64 */
    to = put_big_endian(to, (uint64_t)sequence, 8);
    *to++ = (unsigned char)(0xa0 | name_size); /* a short string */
    to = (unsigned char *)memcpy(to, text, (size_t)name_size) + name_size;
    *to++ = (unsigned char)(count < 16 ? 0x90 | count : 0xdc); /* a short array, or array 16 */
    if (count >= 16) to = put_big_endian(to, (uint64_t)count, 2);
    for (Py_ssize_t index = 0; index < count; index++) to = put_change(to, changes[index]);
    *to++ = is_true(journal, &is_synced_of) ? 0xc3 : 0xc2;
    int power = steady <= UINT8_MAX ? 0 : steady <= UINT16_MAX ? 1 : steady <= UINT32_MAX ? 2 : 3;
    if (steady > INT8_MAX) *to++ = (unsigned char)(0xcc + power); /* uint 8 to 64 */
    to = put_big_endian(to, (uint64_t)steady, 1 << power);
    int64_t crc = crc32c(body, (size_t)(to - body));
    if (crc < 0) return 0;
    put_big_endian(put_big_endian(frame, (uint64_t)(to - body), 4), (uint64_t)crc, 4);
    return (size_t)(to - frame);
}

/* Like `filesystem.sync_data`. Returns 0 or an error number. */
static int sync_data(int descriptor) {
    int result;
#ifdef F_FULLFSYNC
    if (fcntl(descriptor, F_FULLFSYNC) == 0) return 0;
    do result = fsync(descriptor);
#else
    do result = fdatasync(descriptor);
#endif
    while (result < 0 && errno == EINTR);
    return result < 0 ? errno : 0;
}

/* Write a frame at the end of the ring, and sync it on request. Returns whether both succeeded. */
static int write_frame(PyObject *journal, const unsigned char *frame, size_t size, int syncs) {
    int descriptor = (int)number(journal, &descriptor_of), failure = 0, is_written;
    int64_t position = number(journal, &position_of);
    if (PyErr_Occurred()) return 0;
    set_attribute(journal, &is_regular_of, Py_NewRef(Py_False));
    set_attribute(journal, &is_synced_of, Py_NewRef(Py_False));
    Py_BEGIN_ALLOW_THREADS
    is_written = pwrite(descriptor, frame, size, (off_t)position) == (ssize_t)size;
    if (is_written && syncs) failure = sync_data(descriptor);
    Py_END_ALLOW_THREADS
    if (failure) set_attribute(journal, &sync_errno_of, PyLong_FromLong(failure));
    if (failure || !is_written) return 0;
    if (syncs) set_attribute(journal, &is_synced_of, Py_NewRef(Py_True));
    return increment_attribute(journal, &position_of, (int64_t)size) && increment_attribute(journal, &sequence_of, 1)
           && increment_attribute(journal, &commits_left_of, -1);
}

/* Append an entry if that needs no preparation. Returns whether it was appended. */
static int append(PyObject *journal, PyObject *store, PyObject *const *changes, Py_ssize_t count, int syncs) {
    int64_t size = total_size(changes, count), capacity = ENTRY_HEADER_BYTES_MAX + CHANGE_HEADER_BYTES_MAX * count + size;
    if (size < 0 || size > number(journal, &entry_bytes_max_of) || count > UINT16_MAX || !is_prepared(journal, store, capacity))
        return 0;
    unsigned char *frame = PyMem_Malloc((size_t)capacity);
    if (frame == NULL) return 0;
    size_t used = put_entry(frame, journal, borrow_attribute(store, &name_of), changes, count);
    int is_appended = used && write_frame(journal, frame, used, syncs);
    PyMem_Free(frame);
    return is_appended;
}

PyDoc_STRVAR(append_entry_doc,
             "append_entry(journal, store, changes) -> bool\n\n"
             "Append a commit's changes without syncing them. The caller holds the journal's lock. Returns False to leave\n"
             "the work to Python.");

static PyObject *append_entry(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 3 || !PyList_Check(args[2])) return PyErr_Format(PyExc_TypeError, "append_entry() takes a journal, a store and a list");
    int is_appended = append(args[0], args[1], PySequence_Fast_ITEMS(args[2]), PyList_GET_SIZE(args[2]), 0);
    PyErr_Clear();
    return PyBool_FromLong(is_appended);
}

PyMethodDef journal_functions[] = {
    {"append_entry", (PyCFunction)(void (*)(void))append_entry, METH_FASTCALL, append_entry_doc},
    {NULL, NULL, 0, NULL},
};

/* ---------------------------------------------------------------- the single-batch commit in `writing.c` */

int begin_journaling(PyObject *journal, PyObject *store, Py_ssize_t size) {
    if (size > number(journal, &entry_bytes_max_of) || !try_acquire(borrow_attribute(journal, &lock_of))) return 0;
    if (is_prepared(journal, store, size + 256)) return 1; /* the entry has less than 256 bytes besides the batch */
    end_journaling(journal, 0);
    return 0;
}

int write_entry(PyObject *journal, PyObject *store, PyObject *const changes[4]) {
    return append(journal, store, changes, 4, is_true(journal, &syncs_commits_of));
}

void end_journaling(PyObject *journal, int is_committed) {
    PyErr_Clear();
    if (is_committed) set_attribute(journal, &is_regular_of, Py_NewRef(Py_True));
    release_lock(borrow_attribute(journal, &lock_of));
    PyErr_Clear();
}

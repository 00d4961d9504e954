/* Append the two changes of a single-batch commit to the journal, like `Journal.commit` in storage/journal.py.

   Anything that needs preparation (a checkpoint, a pin, space in the ring) is left to a Python turn. So is
   every error: `is_regular` then stays false, and that turn writes a checkpoint before it does anything else. */
#include "speedups.h"

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

/* While threads take turns writing, their records should share a sync, which only Python turns do. */
enum { FRAME_BYTES = 8, ALONE_COMMITS_MIN = 8, NAME_BYTES_MAX = 31 };

#define ATTRIBUTES(X) \
    X(lock) X(descriptor) X(syncs_commits) X(entry_bytes_max) X(is_regular) X(is_synced) X(position) X(sequence) \
    X(free_end) X(commits_left) X(last_writer) X(writer_streak) X(sync_errno) X(name) X(is_listed) X(is_pinned)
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

/* Serialize a `journal_format.Entry` as a frame. */
static PyObject *entry_of(int64_t sequence, PyObject *name, PyObject *const changes[4]) {
    Py_ssize_t name_size, size = FRAME_BYTES + 1 + 9 + 1 + 1;
    const char *text = name == NULL ? NULL : PyUnicode_AsUTF8AndSize(name, &name_size);
    if (text == NULL || name_size > NAME_BYTES_MAX) return NULL;
    for (int index = 0; index < 4; index++) size += 5 + PyBytes_GET_SIZE(changes[index]);
    PyObject *entry = PyBytes_FromStringAndSize(NULL, size + name_size);
    if (entry == NULL) return NULL;
    unsigned char *frame = (unsigned char *)PyBytes_AS_STRING(entry), *body = frame + FRAME_BYTES, *to = body;
    *to++ = 0x93; /* an array of three */
    *to++ = 0xcf; /* uint 64 */
    to = put_big_endian(to, (uint64_t)sequence, 8);
    *to++ = (unsigned char)(0xa0 | name_size); /* a short string */
    to = (unsigned char *)memcpy(to, text, (size_t)name_size) + name_size;
    *to++ = 0x94; /* an array of four */
    for (int index = 0; index < 4; index++) {
        size_t length = (size_t)PyBytes_GET_SIZE(changes[index]);
        *to++ = 0xc6; /* bin 32 */
        to = put_big_endian(to, length, 4);
        to = (unsigned char *)memcpy(to, PyBytes_AS_STRING(changes[index]), length) + length;
    }
    int64_t crc = crc32c(body, (size_t)(to - body));
    if (crc < 0) Py_CLEAR(entry);
    else put_big_endian(put_big_endian(frame, (uint64_t)(to - body), 4), (uint64_t)crc, 4);
    return entry;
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

/* Write the entry, and sync it if the mode requires that. Returns whether both succeeded. */
static int append(PyObject *journal, PyObject *entry) {
    int descriptor = (int)number(journal, &descriptor_of), syncs = is_true(journal, &syncs_commits_of), failure = 0;
    int64_t position = number(journal, &position_of);
    Py_ssize_t size = PyBytes_GET_SIZE(entry), written;
    if (PyErr_Occurred() || position + size > number(journal, &free_end_of)) return 0;
    set_attribute(journal, &is_regular_of, Py_NewRef(Py_False));
    set_attribute(journal, &is_synced_of, Py_NewRef(Py_False));
    Py_BEGIN_ALLOW_THREADS
    written = pwrite(descriptor, PyBytes_AS_STRING(entry), (size_t)size, (off_t)position);
    if (written == size && syncs) failure = sync_data(descriptor);
    Py_END_ALLOW_THREADS
    if (failure) set_attribute(journal, &sync_errno_of, PyLong_FromLong(failure));
    if (failure || written != size) return 0;
    if (syncs) set_attribute(journal, &is_synced_of, Py_NewRef(Py_True));
    return increment_attribute(journal, &position_of, size) && increment_attribute(journal, &sequence_of, 1)
           && increment_attribute(journal, &commits_left_of, -1);
}

int begin_journaling(PyObject *journal, PyObject *store, Py_ssize_t size) {
    if (size > number(journal, &entry_bytes_max_of) || !try_acquire(borrow_attribute(journal, &lock_of))) return 0;
    /* The entry has less than 256 bytes besides the batch. */
    if (is_true(journal, &is_regular_of) && !number(journal, &sync_errno_of) && number(journal, &commits_left_of) > 0
        && is_true(store, &is_listed_of) && is_true(store, &is_pinned_of)
        && number(journal, &position_of) + size + 256 <= number(journal, &free_end_of))
        return 1;
    end_journaling(journal, 0);
    return 0;
}

int write_entry(PyObject *journal, PyObject *store, PyObject *const changes[4]) {
    PyObject *entry = entry_of(number(journal, &sequence_of), borrow_attribute(store, &name_of), changes);
    int is_written = entry != NULL && append(journal, entry);
    Py_XDECREF(entry);
    return is_written;
}

void end_journaling(PyObject *journal, int is_committed) {
    PyErr_Clear();
    if (is_committed) set_attribute(journal, &is_regular_of, Py_NewRef(Py_True));
    release_lock(borrow_attribute(journal, &lock_of));
    PyErr_Clear();
}

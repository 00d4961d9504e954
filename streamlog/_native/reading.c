/* Read stored batches directly into a list of records, without creating batch objects.

       cursor --header, CRC and columns, read in place--> list[Record] --next batch--> ...

   This is the fast path of `storage/records.py`, for the uncompressed columnar batches that in-process
   producers write. The py-lmdb cursor is used through its Python methods. The memory that it returns is valid
   until its transaction ends. */
#include "speedups.h"

enum { KEY_BYTES = 12, BATCH_START = 8 }; /* storage/keys.py */
enum { SMALL_BYTES_MAX = 4096 };
enum { UNVERIFIED_MAX = 64 };

static PyObject *large_crc32c; /* google_crc32c.value, or NULL if it is unsuitable: see `find_large_crc32c` */
static PyObject *name_key, *name_next, *name_prev, *name_set_range, *name_iternext;

/* ---------------------------------------------------------------- CRC-32C */

#if defined(__x86_64__) && defined(__GNUC__)
#include <nmmintrin.h>

__attribute__((target("sse4.2"))) static uint32_t crc32c_sse42(const unsigned char *at, size_t size) {
    uint64_t crc = UINT32_MAX, eight;
    for (; size >= 8; at += 8, size -= 8) {
        memcpy(&eight, at, 8);
        crc = _mm_crc32_u64(crc, eight);
    }
    while (size--) crc = _mm_crc32_u8((uint32_t)crc, *at++);
    return ~(uint32_t)crc;
}

static uint32_t own_crc32c(const unsigned char *at, size_t size) {
    return __builtin_cpu_supports("sse4.2") ? crc32c_sse42(at, size) : checksum(batch_crc, at, size);
}
#else
static uint32_t own_crc32c(const unsigned char *at, size_t size) { return checksum(batch_crc, at, size); }
#endif

int64_t crc32c(const unsigned char *at, size_t size) {
    if (size <= SMALL_BYTES_MAX || large_crc32c == NULL) return own_crc32c(at, size);
    PyObject *view = PyMemoryView_FromMemory((char *)at, (Py_ssize_t)size, PyBUF_READ);
    PyObject *found = view == NULL ? NULL : PyObject_CallOneArg(large_crc32c, view);
    int64_t crc = found == NULL ? -1 : PyLong_AsLongLong(found);
    Py_XDECREF(view);
    Py_XDECREF(found);
    return crc;
}

/* Look up google_crc32c, which is faster for large inputs. It is used only if it is the C implementation, so
   that no Python code runs inside a commit, and if it accepts a memoryview, which releases before 1.9 do not.
   Returns -1 on error. */
static int find_large_crc32c(void) {
    static const unsigned char probe[SMALL_BYTES_MAX + 1];
    PyObject *module = PyImport_ImportModule("google_crc32c");
    if (module == NULL) return -1;
    large_crc32c = PyObject_GetAttrString(module, "value");
    Py_DECREF(module);
    if (large_crc32c == NULL) return -1;
    if (PyCFunction_Check(large_crc32c) && crc32c(probe, sizeof probe) >= 0) return 0;
    PyErr_Clear();
    Py_CLEAR(large_crc32c);
    return 0;
}

/* ---------------------------------------------------------------- the cursor */

/* Call a cursor method and return whether it found an entry, or -1 on error. */
static int move(PyObject *cursor, PyObject *name, PyObject *argument) {
    PyObject *args[] = {cursor, argument}, *found = PyObject_VectorcallMethod(name, args, argument ? 2 : 1, NULL);
    int is_found = found == NULL ? -1 : PyObject_IsTrue(found);
    Py_XDECREF(found);
    return is_found;
}

/* Return the last offset of the batch at the cursor, -1 if the entry is not a batch of this log, or -2 on
   error. */
static int64_t stored_offset(const LogRead *read) {
    PyObject *key = PyObject_CallMethodNoArgs(read->cursor, name_key);
    if (key == NULL) return -2;
    int64_t found = -1;
    if (PyMemoryView_Check(key) && PyMemoryView_GET_BUFFER(key)->len == KEY_BYTES) {
        const unsigned char *bytes = PyMemoryView_GET_BUFFER(key)->buf;
        if (big_endian(bytes, 4) == read->log_id) found = (int64_t)big_endian(bytes + 4, 8);
    }
    Py_DECREF(key);
    return found < 0 ? -1 : found; /* checkpoint keys have the highest bit set */
}

/* Discard the records whose offsets have not been checked against the LMDB keys. Returns -1 on error. */
static int discard_unverified(LogRead *read) {
    read->now = read->verified;
    return PyList_SetSlice(read->records, read->now.records, PY_SSIZE_T_MAX, NULL);
}

/* Check the offsets read so far against the LMDB key. Returns 1 if they match, 0 after discarding the
   unchecked records, and -1 on error. `is_ahead` means that the cursor is already on the next batch. */
static int verify_offsets(LogRead *read, int is_ahead) {
    if (read->now.batches == read->verified.batches) return 1;
    if (is_ahead && move(read->cursor, name_prev, NULL) < 0) return -1;
    int64_t found = stored_offset(read);
    if (found == -2 || (is_ahead && move(read->cursor, name_next, NULL) < 0)) return -1;
    if (found == read->now.next_offset - 1) {
        read->verified = read->now;
        return 1;
    }
    return discard_unverified(read);
}

/* ---------------------------------------------------------------- a batch */

/* Return whether the payload matches the header's CRC-32C, or -1 on error. */
static int has_valid_crc(Reader batch) {
    int64_t found = crc32c(batch.at + CRC_START, left(&batch) - CRC_START);
    return found < 0 ? -1 : found == (int64_t)big_endian(batch.at + CRC_START - 4, 4);
}

/* Parse the header. Returns 0 if this is not an uncompressed columnar data batch. */
static int read_header(Reader batch, Decoded *found) {
    if (batch.at > batch.end || left(&batch) <= HEADER_BYTES) return 0;
    uint64_t attributes = big_endian(batch.at + 21, 2), last_delta = big_endian(batch.at + 23, 4), count = big_endian(batch.at + 57, 4);
    found->has_append_time = (attributes & LOG_APPEND_TIME) != 0;
    found->timestamp = (int64_t)big_endian(batch.at + (found->has_append_time ? 35 : 27), 8);
    found->base_offset = (int64_t)big_endian(batch.at, 8);
    found->last_offset_delta = (int64_t)last_delta;
    found->count = (Py_ssize_t)count;
    return batch.at[16] == MAGIC_COLUMNAR && !(attributes & ~(uint64_t)(LOG_APPEND_TIME | TRANSACTIONAL))
           && big_endian(batch.at + 8, 4) == left(&batch) - LENGTH_END && count && count <= last_delta + 1 && last_delta <= INT32_MAX
           && found->base_offset >= 0 && found->base_offset <= INT64_MAX - INT32_MAX;
}

typedef enum { TAKEN, AT_END, FALLBACK, FAILED } Outcome;

static int add_single_record(LogRead *read, Reader body, const Decoded *batch) {
    PyObject *record = single_record(body, batch);
    int is_added = record != NULL && PyList_Append(read->records, record) == 0;
    Py_XDECREF(record);
    return is_added;
}

/* Decode the records of the batch at the cursor. */
static Outcome take_batch(LogRead *read, Reader in) {
    int64_t size_bytes = (int64_t)(in.end - in.at);
    Decoded batch = {read->topic, read->partition, 0, 0, 0, 0, 0};
    int is_supported = read_header(in, &batch), is_single = is_supported && !batch.last_offset_delta
                       && batch.base_offset == read->now.next_offset;
    if (!is_single) {
        int is_verified = verify_offsets(read, 1);
        int64_t stored = is_verified == 1 ? stored_offset(read) : -1;
        if (is_verified < 0 || stored == -2) return FAILED;
        if (!is_verified) return FALLBACK;
        if (stored < 0 || stored >= read->end_offset) return AT_END;
        if (stored != batch.base_offset + batch.last_offset_delta) is_supported = 0;
    }
    if ((read->has_records || read->now.batches) && read->now.size_bytes + size_bytes > read->bytes_max) return AT_END;
    int is_ok = is_supported && read->checks_crcs ? has_valid_crc(in) : is_supported;
    if (is_ok != 1) return is_ok ? FAILED : FALLBACK;
    in.at += HEADER_BYTES;
    if (!(is_single ? add_single_record(read, in, &batch) : add_columnar_records(&read->records, in, &batch, read->start_offset)))
        return PyErr_Occurred() ? FAILED : FALLBACK;
    read->now.records = PyList_GET_SIZE(read->records);
    read->now.batches++;
    read->now.size_bytes += size_bytes;
    read->now.next_offset = batch.base_offset + batch.last_offset_delta + 1;
    if (!is_single) read->verified = read->now;
    int is_full = read->now.size_bytes >= read->bytes_max || read->now.records >= read->records_max;
    return is_full || read->now.next_offset >= read->end_offset ? AT_END : TAKEN;
}

/* ---------------------------------------------------------------- the read loop */

/* LMDB stores a page's small values at descending addresses, so prefetch the bytes before this one. */
static inline void prefetch_next(const unsigned char *value, Py_ssize_t size) {
    if (size > SMALL_BYTES_MAX / 4) return;
    for (Py_ssize_t ahead = 32 + size; ahead > 0; ahead -= 64) __builtin_prefetch(value - ahead);
}

/* Position the cursor on the first batch to read. Returns the same as `move`. */
static int find_first(LogRead *read) {
    PyObject *key = PyBytes_FromStringAndSize(NULL, KEY_BYTES);
    if (key == NULL) return -1;
    put_big_endian(put_big_endian((unsigned char *)PyBytes_AS_STRING(key), read->log_id, 4), (uint64_t)read->now.next_offset, 8);
    int is_found = move(read->cursor, name_set_range, key);
    Py_DECREF(key);
    return is_found;
}

/* Read batches until the outcome is AT_END, FALLBACK or FAILED. */
static Outcome take_batches(LogRead *read) {
    int is_found = find_first(read), is_ahead = 0, is_verified = 1;
    if (is_found < 1) return is_found ? FAILED : AT_END;
    PyObject *values = PyObject_CallMethodOneArg(read->cursor, name_iternext, Py_False); /* without keys */
    Outcome outcome = values == NULL ? FAILED : TAKEN;
    while (outcome == TAKEN && is_verified == 1) {
        PyObject *value = PyIter_Next(values);
        if (value == NULL) { /* end of the store: the cursor cannot go back to check the last key */
            outcome = PyErr_Occurred() || discard_unverified(read) < 0 ? FAILED : FALLBACK;
            break;
        }
        Py_ssize_t before = read->now.batches;
        const Py_buffer *bytes = PyMemoryView_Check(value) ? PyMemoryView_GET_BUFFER(value) : NULL;
        const unsigned char *start = bytes == NULL ? NULL : bytes->buf;
        if (bytes != NULL) prefetch_next(start, bytes->len);
        outcome = bytes == NULL || bytes->len < BATCH_START ? FALLBACK : take_batch(read, (Reader){start + BATCH_START, start + bytes->len});
        Py_DECREF(value);
        is_ahead = read->now.batches == before;
        if (outcome == TAKEN && read->now.batches - read->verified.batches >= UNVERIFIED_MAX) is_verified = verify_offsets(read, 0);
    }
    Py_XDECREF(values);
    if (outcome == FAILED || is_verified < 0) return FAILED;
    if (is_verified) is_verified = verify_offsets(read, is_ahead);
    return is_verified < 0 ? FAILED : is_verified ? outcome : FALLBACK;
}

int read_log(LogRead *read, int64_t next_offset) {
    if (record_struct.type == NULL) PyErr_SetString(PyExc_TypeError, "bind() must be called before reading");
    if (read->records == NULL) read->records = PyList_New(0);
    read->before = read->records == NULL ? 0 : PyList_GET_SIZE(read->records);
    read->now = read->verified = (Progress){read->before, 0, next_offset, 0};
    Outcome outcome = PyErr_Occurred() ? FAILED : next_offset < read->end_offset ? take_batches(read) : AT_END;
    if (outcome == FAILED) Py_CLEAR(read->records);
    return outcome == FAILED ? -1 : outcome == AT_END;
}

PyDoc_STRVAR(read_batches_doc,
             "read_batches(cursor, log_id, topic, partition, start_offset, next_offset, end_offset, bytes_max, has_records, check_crcs)\n"
             "    -> (is_complete, batches, (records, next_offset | None, size_bytes))\n\n"
             "Read stored batches; see `records.read_records`. Reading stops before the first batch that needs the\n"
             "Python fallback, and `is_complete` is then False. `has_records` means that other batches were read\n"
             "earlier, so the first one must also fit in `bytes_max`.");

static PyObject *read_batches(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 10) return PyErr_Format(PyExc_TypeError, "read_batches() takes 10 arguments");
    LogRead read = {args[0], args[2], args[3], PyLong_AsUnsignedLongLong(args[1]), PyLong_AsLongLong(args[4]), PyLong_AsLongLong(args[6]),
                    PyLong_AsLongLong(args[7]), PY_SSIZE_T_MAX, args[8] == Py_True, args[9] == Py_True};
    int64_t next_offset = PyLong_AsLongLong(args[5]);
    int is_complete = PyErr_Occurred() ? -1 : read_log(&read, next_offset);
    if (is_complete < 0) return NULL;
    return Py_BuildValue("Nn(NNL)", PyBool_FromLong(is_complete), read.now.batches, read.records,
                         read.now.batches ? PyLong_FromLongLong(read.now.next_offset) : Py_NewRef(Py_None), (long long)read.now.size_bytes);
}

PyMethodDef reading_functions[] = {
    {"read_batches", (PyCFunction)(void (*)(void))read_batches, METH_FASTCALL, read_batches_doc},
    {NULL, NULL, 0, NULL},
};

int prepare_reading(void) {
    static const char *const strings[] = {"key", "next", "prev", "set_range", "iternext"};
    PyObject **const names[] = {&name_key, &name_next, &name_prev, &name_set_range, &name_iternext};
    for (int index = 0; index < 5; index++)
        if ((*names[index] = PyUnicode_InternFromString(strings[index])) == NULL) return -1;
    return find_large_crc32c();
}

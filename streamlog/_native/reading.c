/* Read stored batches directly into a list of records or into columns, without creating batch objects.

       cursor --header, CRC and columns, read in place--> list[Record] --next batch--> ...

   This is the fast path of `storage/records.py`, for the columnar batches that in-process
   producers write. It skips transaction markers and aborted batches. The py-lmdb cursor is used through its
   Python methods. The memory that it returns is valid until its transaction ends. */
#include "speedups.h"

enum { KEY_BYTES = 12, BATCH_START = 8 }; /* storage/keys.py */
enum { MAGIC_V2 = 2, CONTROL = 0x20, CODEC_MASK = 7 }; /* format/batch_header.py */
enum { ZSTD = 4 }; /* format/compression.py: the highest codec */
enum { SMALL_BYTES_MAX = 4096 };
enum { UNVERIFIED_MAX = 64, COLUMN_RECORDS_MAX = 64 };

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

/* Discard the records that `read->now` does not count. Returns -1 on error. */
static int discard_uncounted(LogRead *read) {
    for (int index = 0; index < 4; index++) {
        PyObject *column = read->columns[index];
        if (column != NULL && column != Py_None && PyList_SetSlice(column, read->now.records, PY_SSIZE_T_MAX, NULL) < 0) return -1;
    }
    return PyList_SetSlice(read->records, read->now.records, PY_SSIZE_T_MAX, NULL);
}

/* Discard the records whose offsets have not been checked against the LMDB keys. Returns -1 on error. */
static int discard_unverified(LogRead *read) {
    read->now = read->verified;
    return discard_uncounted(read);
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

/* Parse the header. Returns 0 if this is neither a columnar data batch nor a marker. */
static int read_header(Reader batch, Decoded *found) {
    if (batch.at > batch.end || left(&batch) <= HEADER_BYTES) return 0;
    uint64_t attributes = big_endian(batch.at + 21, 2), last_delta = big_endian(batch.at + 23, 4), count = big_endian(batch.at + 57, 4);
    found->has_append_time = (attributes & LOG_APPEND_TIME) != 0;
    found->timestamp = (int64_t)big_endian(batch.at + (found->has_append_time ? 35 : 27), 8);
    found->base_offset = (int64_t)big_endian(batch.at, 8);
    found->last_offset_delta = (int64_t)last_delta;
    found->count = (Py_ssize_t)count;
    return batch.at[16] == (attributes & CONTROL ? MAGIC_V2 : MAGIC_COLUMNAR) && !(attributes & ~(uint64_t)(LOG_APPEND_TIME | TRANSACTIONAL | CONTROL | CODEC_MASK))
           && (attributes & CODEC_MASK) <= ZSTD
           && big_endian(batch.at + 8, 4) == left(&batch) - LENGTH_END && count && count <= last_delta + 1 && last_delta <= INT32_MAX
           && found->base_offset >= 0 && found->base_offset <= INT64_MAX - INT32_MAX;
}

typedef enum { TAKEN, AT_END, FALLBACK, FAILED } Outcome;

/* Append an item and release it. Returns 0 if it is NULL, or on error. */
static inline int append_new(PyObject *list, PyObject *item) {
    int is_added = item != NULL && PyList_Append(list, item) == 0;
    Py_XDECREF(item);
    return is_added;
}

/* Like `add_columnar_records`, for columns. If it returns 0, it may have added some of the records. */
static int add_columns(LogRead *read, Reader body, const Decoded *batch) {
    Encoded found;
    if (!find_columns(body, batch->count, &found) || found.first_offset < 0 || found.first_offset > batch->last_offset_delta - batch->count + 1)
        return 0;
    PyObject *times = read->columns[0], *keys = read->columns[1], *values = read->columns[2], *headers = read->columns[3];
    if (headers == Py_None && found.headers.has_copies) return 0; /* the read may have requested COPY_HEADERS */
    for (Py_ssize_t index = 0; index < batch->count; index++) {
        if (found.has_times) take_int(&found.times, &found.time);
        if (found.has_keys) take_bytes(&found.keys, &found.key, &found.key_size);
        if (found.has_values) take_bytes(&found.values, &found.value, &found.value_size);
        if (headers != Py_None && !next_headers(&found.headers, index, &read->headers)) return 0;
        int64_t time, offset = batch->base_offset + found.first_offset + index;
        if (offset < read->start_offset) continue;
        if (__builtin_add_overflow(batch->timestamp, batch->has_append_time ? 0 : found.time, &time)
            || !append_new(read->records, PyLong_FromLongLong(offset))
            || (times != Py_None && !append_new(times, PyLong_FromLongLong(time)))
            || (keys != Py_None && !append_new(keys, bytes_or_none(found.key, found.key_size)))
            || (values != Py_None && !append_new(values, bytes_or_none(found.value, found.value_size)))
            || (headers != Py_None && PyList_Append(headers, read->headers) < 0))
            return 0;
    }
    return 1;
}

/* Return whether a producer's batch is in an aborted transaction, like `Reading.is_hidden`, or -1 on error. */
static int is_aborted(PyObject *aborted, int64_t producer_id, int64_t last_offset) {
    PyObject *key = PyLong_FromLongLong(producer_id), *bounds = key == NULL ? NULL : PyDict_GetItemWithError(aborted, key);
    Py_XDECREF(key);
    Py_ssize_t low = 0, high = bounds == NULL ? 0 : PyList_Size(bounds);
    while (low < high) {
        Py_ssize_t middle = (low + high) / 2;
        if (PyLong_AsLongLong(PyList_GET_ITEM(bounds, middle)) <= last_offset) low = middle + 1;
        else high = middle;
    }
    return PyErr_Occurred() ? -1 : (int)(low % 2);
}

static int add_body(LogRead *read, Reader body, const Decoded *batch, int is_single) {
    if (read->columns[0] != NULL) return add_columns(read, body, batch);
    if (is_single) return append_new(read->records, single_record(body, batch, &read->headers));
    return add_columnar_records(&read->records, body, batch, read->start_offset, &read->headers);
}

/* zstd stores a body that it cannot shrink, as with most short records, in one raw block (RFC 8878, 3.1.1).
   If this is such a frame, of up to 255 bytes and without a checksum, advance to its content and return 1. */
static int skip_raw_zstd_header(Reader *frame) {
    enum { PREFIX_BYTES = 9, SINGLE_SEGMENT = 0x20, LAST_RAW_BLOCK = 1 };
    if (left(frame) <= PREFIX_BYTES || left(frame) > PREFIX_BYTES + 255) return 0;
    unsigned size = (unsigned)left(frame) - PREFIX_BYTES;
    unsigned block = size << 3 | LAST_RAW_BLOCK;
    const unsigned char expected[PREFIX_BYTES] = {0x28, 0xb5, 0x2f, 0xfd, SINGLE_SEGMENT, size, block & 255, block >> 8, 0};
    if (memcmp(frame->at, expected, PREFIX_BYTES)) return 0;
    frame->at += PREFIX_BYTES;
    return 1;
}

static int add_compressed(LogRead *read, int codec, Reader body, const Decoded *batch, int is_single) {
    if (codec == ZSTD && skip_raw_zstd_header(&body)) return add_body(read, body, batch, is_single);
    /* A batch with offset gaps needs the fallback, which would decompress it again. */
    if (read->decompress == NULL || batch->count <= batch->last_offset_delta) return 0;
    PyObject *plain = PyObject_CallFunction(read->decompress, "iy#", codec, (const char *)body.at, (Py_ssize_t)left(&body));
    int is_added = 0;
    if (plain != NULL && PyBytes_CheckExact(plain)) {
        const unsigned char *start = (const unsigned char *)PyBytes_AS_STRING(plain);
        is_added = add_body(read, (Reader){start, start + PyBytes_GET_SIZE(plain)}, batch, is_single);
    }
    Py_XDECREF(plain);
    return is_added;
}

/* Add the visible records of a validated batch. Returns 0 to fall back to Python, or on error. */
static int add_batch(LogRead *read, Reader in, const Decoded *batch, int is_single) {
    int attributes = in.at[22];
    if (attributes & CONTROL) return 1;
    if (attributes & TRANSACTIONAL && read->aborted != NULL) {
        int is_hidden = is_aborted(read->aborted, (int64_t)big_endian(in.at + 43, 8), batch->base_offset + batch->last_offset_delta);
        if (is_hidden) return is_hidden > 0;
    }
    in.at += HEADER_BYTES;
    int codec = attributes & CODEC_MASK;
    return codec ? add_compressed(read, codec, in, batch, is_single) : add_body(read, in, batch, is_single);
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
    /* Python decodes the columns of a large batch without creating an object for each offset. */
    if (read->columns[0] != NULL && batch.count > COLUMN_RECORDS_MAX) return FALLBACK;
    int is_ok = is_supported && read->checks_crcs ? has_valid_crc(in) : is_supported;
    if (is_ok != 1) return is_ok ? FAILED : FALLBACK;
    if (!add_batch(read, in, &batch, is_single)) return PyErr_Occurred() || discard_uncounted(read) < 0 ? FAILED : FALLBACK;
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
    read->headers = Py_NewRef(no_headers);
    Outcome outcome = PyErr_Occurred() ? FAILED : next_offset < read->end_offset ? take_batches(read) : AT_END;
    Py_CLEAR(read->headers);
    if (outcome == FAILED) Py_CLEAR(read->records);
    return outcome == FAILED ? -1 : outcome == AT_END;
}

PyDoc_STRVAR(read_batches_doc,
             "read_batches(cursor, log_id, topic, partition, start_offset, next_offset, end_offset, bytes_max, has_records, check_crcs,\n"
             "             aborted, decompress, timestamps=, keys=, values=, headers=)\n"
             "    -> (is_complete, batches, (records, next_offset | None, size_bytes))\n\n"
             "Read stored batches; see `records.read_records`. Reading stops before the first batch that needs the\n"
             "Python fallback, and `is_complete` is then False. `has_records` means that other batches were read\n"
             "earlier, so the first one must also fit in `bytes_max`. If the four columns are given, each an empty\n"
             "list or None, they receive the records' fields, and offsets are returned in place of records.");

static PyObject *read_batches(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 12 && nargs != 16) return PyErr_Format(PyExc_TypeError, "read_batches() takes 12 or 16 arguments");
    LogRead read = {args[0], args[2], args[3], PyLong_AsUnsignedLongLong(args[1]), PyLong_AsLongLong(args[4]), PyLong_AsLongLong(args[6]),
                    PyLong_AsLongLong(args[7]), PY_SSIZE_T_MAX, args[8] == Py_True, args[9] == Py_True};
    read.aborted = args[10] == Py_None ? NULL : args[10];
    read.decompress = args[11];
    for (int index = 12; index < nargs; index++) read.columns[index - 12] = args[index];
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

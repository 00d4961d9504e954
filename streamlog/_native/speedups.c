/* The optional C extension: fast paths for the loops over a batch's records.

   Each function implements the common case of the Python function of the same name, and returns None in any
   other case. The caller then falls back to the Python function, which is the reference implementation and
   reports invalid data or arguments. These functions therefore raise only when memory runs out.

       encode_columnar, decode_columnar    keys and values that are bytes or None; no headers or offset gaps
       encode_v2, decode_v2                the same in Kafka's v2 format; decoding supports headers

   The other source files:

       client.c       the per-record work of producers and consumers
       json_fields.c  decoding fields of JSON objects for SQL
       vectors.c      filtering, grouping and arithmetic on SQL columns
       lists.c        producing lists of records
       sending.c      sending a batch from the producer
       writing.c      committing a batch on the broker
       records.c      creating records from a batch
       reading.c      reading stored batches
       consuming.c    fetching new records for a consumer
       columns.c      operations on columns
       attributes.c   fast access to the attributes of Python objects

   The result of a check is valid only until other code can run. That happens at every call of Python code
   (including a clock), at every LMDB call (which releases the GIL), and when the last reference to an arbitrary
   object is dropped. Call first, then check, then act.

   In the comments, "on error" means that a Python exception is set, and "without an error" that none is.

   `bind` finds the fields of a Record and rejects a layout that it does not know. */
#include "speedups.h"

#include <pthread.h>

#include <structmember.h>

/* ---------------------------------------------------------------- msgpack: batch_columnar.py */

static unsigned char *put_array(unsigned char *to, Py_ssize_t count) {
    if (count < 16) {
        *to++ = (unsigned char)(0x90 | count);
        return to;
    }
    *to++ = count < 1 << 16 ? 0xdc : 0xdd;
    return put_big_endian(to, (uint64_t)count, count < 1 << 16 ? 2 : 4);
}

/* Write an integer in its shortest form, as msgspec does. */
static unsigned char *put_int(unsigned char *to, int64_t number) {
    if (number >= -32 && number < 128) {
        *to++ = (unsigned char)number;
        return to;
    }
    int size; /* 0: one byte, 1: two, 2: four, 3: eight */
    if (number >= 0)
        size = number < 1 << 8 ? 0 : number < 1 << 16 ? 1 : number < 1LL << 32 ? 2 : 3;
    else
        size = number >= INT8_MIN ? 0 : number >= INT16_MIN ? 1 : number >= INT32_MIN ? 2 : 3;
    *to++ = (unsigned char)((number >= 0 ? 0xcc : 0xd0) + size);
    return put_big_endian(to, (uint64_t)number, 1 << size);
}

static inline unsigned char *put_bytes(unsigned char *to, PyObject *bytes_or_none) {
    if (bytes_or_none == Py_None) {
        *to++ = 0xc0;
        return to;
    }
    size_t size = (size_t)PyBytes_GET_SIZE(bytes_or_none);
    if (size < 1 << 8) { /* most are short */
        *to++ = 0xc4;
        *to++ = (unsigned char)size;
    } else {
        int is_long = size >= 1 << 16;
        *to++ = is_long ? 0xc6 : 0xc5;
        to = put_big_endian(to, size, is_long ? 4 : 2);
    }
    memcpy(to, PyBytes_AS_STRING(bytes_or_none), size);
    return to + size;
}

/* Scan a list of integers, or one integer for all records. Returns whether each fits in 64 bits. */
static int scan_ints(PyObject *source, Py_ssize_t count, int64_t *first, int64_t *highest, int *is_constant) {
    int overflow = 0;
    *is_constant = 1;
    *first = *highest = 0;
    if (!PyList_CheckExact(source)) {
        if (!PyLong_CheckExact(source)) return 0;
        *first = *highest = PyLong_AsLongLongAndOverflow(source, &overflow);
        return !overflow;
    }
    if (PyList_GET_SIZE(source) != count) return 0;
    PyObject *known = NULL; /* thousands of records share a timestamp, and often the object */
    int64_t number = 0;
    for (Py_ssize_t index = 0; index < count; index++) {
        PyObject *item = PyList_GET_ITEM(source, index);
        if (item == known) continue;
        if (!PyLong_CheckExact(item)) return 0;
        number = PyLong_AsLongLongAndOverflow(item, &overflow);
        if (overflow) return 0;
        known = item;
        if (!index) *first = *highest = number;
        if (number != *first) *is_constant = 0;
        if (number > *highest) *highest = number;
    }
    return 1;
}

static inline int64_t int_at(PyObject *source, Py_ssize_t index) {
    return PyLong_AsLongLong(PyList_CheckExact(source) ? PyList_GET_ITEM(source, index) : source);
}

static unsigned char *put_column(unsigned char *to, const Column *column, Py_ssize_t count) {
    if (column->list == NULL) return put_bytes(to, column->one);
    to = put_array(to, count);
    for (Py_ssize_t index = 0; index < count; index++) to = put_bytes(to, item_of(column, index));
    return to;
}

PyDoc_STRVAR(encode_columnar_doc,
             "encode_columnar(keys, values, timestamps[, attributes, producer_id, producer_epoch, base_sequence])\n"
             "    -> (body, base_timestamp, max_timestamp) | None\n\n"
             "Encode records in the columnar format. `keys` is a list or None, `values` is a list, and `timestamps` is a\n"
             "list or one value for all records. With the optional arguments, the body is preceded by the part of the\n"
             "header that the CRC covers.");

enum { PAYLOAD_HEADER_BYTES = 40 }; /* batch_header.py: BODY_START */

/* Read the header fields that the caller supplies. Returns whether each value fits in its field. */
static int parse_header_fields(PyObject *const *source, int64_t numbers[4]) {
    static const int bytes[4] = {2, 8, 2, 4};
    for (int index = 0; index < 4; index++) {
        int overflow = 0;
        if (!PyLong_Check(source[index])) return 0;
        numbers[index] = PyLong_AsLongLongAndOverflow(source[index], &overflow);
        int unused_bits = 64 - 8 * bytes[index];
        if (overflow || (int64_t)((uint64_t)numbers[index] << unused_bits) >> unused_bits != numbers[index]) return 0;
    }
    return 1;
}

static void put_header(unsigned char *to, const int64_t numbers[4], Py_ssize_t count, int64_t base, int64_t highest) {
    to = put_big_endian(to, (uint64_t)numbers[0], 2);
    to = put_big_endian(to, (uint64_t)count - 1, 4); /* last offset delta */
    to = put_big_endian(to, (uint64_t)base, 8);
    to = put_big_endian(to, (uint64_t)highest, 8);
    to = put_big_endian(to, (uint64_t)numbers[1], 8);
    to = put_big_endian(to, (uint64_t)numbers[2], 2);
    to = put_big_endian(to, (uint64_t)numbers[3], 4);
    put_big_endian(to, (uint64_t)count, 4);
}

/* Encode the body after `reserved` unused bytes. Returns NULL without an error to fall back to Python. */
static PyObject *encode_body(PyObject *key_column, PyObject *value_column, PyObject *times, size_t reserved, int64_t *base,
                             int64_t *highest) {
    if (!PyList_CheckExact(value_column) || (key_column != Py_None && !PyList_CheckExact(key_column))) return NULL;
    Py_ssize_t count = PyList_GET_SIZE(value_column);
    if (count <= 0 || count > CONSTANT_RECORDS_MAX) return NULL;
    Column keys, values;
    int64_t delta_max;
    int is_one_time;
    if (!scan_column(key_column, count, 1, &keys) || !scan_column(value_column, count, 1, &values)) return NULL;
    if (!scan_ints(times, count, base, highest, &is_one_time) || __builtin_sub_overflow(*highest, *base, &delta_max)) return NULL;
    size_t size = reserved + 3 * 5 + 8 + keys.bytes + values.bytes + (size_t)count * ((keys.list ? 5 : 0) + (values.list ? 5 : 0))
            + (is_one_time ? 0 : (size_t)count * 9) + 10;
    PyObject *body = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)size);
    if (body == NULL) return NULL;
    unsigned char *start = (unsigned char *)PyBytes_AS_STRING(body), *to = start + reserved;
    to = put_array(to, 5);
    if (is_one_time) {
        to = put_int(to, 0);
    } else {
        to = put_array(to, count);
        PyObject *known = NULL;
        int64_t delta = 0;
        for (Py_ssize_t index = 0; index < count; index++) {
            PyObject *time = PyList_GET_ITEM(times, index);
            if (time != known && __builtin_sub_overflow(PyLong_AsLongLong(time), *base, &delta)) {
                Py_DECREF(body);
                return NULL;
            }
            known = time;
            to = put_int(to, delta);
        }
    }
    to = put_column(to, &keys, count);
    to = put_column(to, &values, count);
    *to++ = 0xc0; /* no headers */
    *to++ = 0;    /* first offset delta 0, no gaps */
    return _PyBytes_Resize(&body, to - start) < 0 ? NULL : body;
}

PyObject *encode_batch(PyObject *keys, PyObject *values, PyObject *timestamps, const int64_t producer[4], size_t reserved,
                       int64_t *newest_ms) {
    int64_t base;
    PyObject *batch = encode_body(keys, values, timestamps, reserved + PAYLOAD_HEADER_BYTES, &base, newest_ms);
    if (batch != NULL) put_header((unsigned char *)PyBytes_AS_STRING(batch) + reserved, producer, PyList_GET_SIZE(values), base, *newest_ms);
    return batch;
}

static PyObject *encode_columnar(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 3 && nargs != 7) return PyErr_Format(PyExc_TypeError, "encode_columnar() takes 3 or 7 arguments");
    int64_t base, highest, producer[4];
    RETURN_NONE_UNLESS(nargs == 3 || parse_header_fields(args + 3, producer));
    size_t reserved = nargs == 3 ? 0 : PAYLOAD_HEADER_BYTES;
    PyObject *body = encode_body(args[0], args[1], args[2], reserved, &base, &highest);
    if (body == NULL) {
        if (PyErr_Occurred()) return NULL;
        Py_RETURN_NONE;
    }
    if (reserved) put_header((unsigned char *)PyBytes_AS_STRING(body), producer, PyList_GET_SIZE(args[1]), base, highest);
    return Py_BuildValue("NLL", body, (long long)base, (long long)highest);
}

/* ---------------------------------------------------------------- frequently allocated objects */

Crc key_crc, batch_crc;
PyObject *cached_indexes[CACHED_INDEXES], *no_headers;
Struct record_struct, future_struct;

int find_slots(PyObject *type, const char *const *names, Py_ssize_t *offsets, int count) {
    for (int index = 0; index < count; index++) {
        PyObject *member = PyObject_GetAttrString(type, names[index]);
        if (member == NULL) return 0;
        int is_slot = Py_IS_TYPE(member, &PyMemberDescr_Type);
        if (is_slot) offsets[index] = ((PyMemberDescrObject *)member)->d_member->offset;
        Py_DECREF(member);
        if (!is_slot) {
            PyErr_Format(PyExc_TypeError, "%R has no slot %s", type, names[index]);
            return 0;
        }
    }
    return 1;
}

void dealloc_future(PyObject *object) {
    PyTypeObject *type = Py_TYPE(object);
    PyObject_GC_UnTrack(object);
    Future *future = (Future *)object;
    PyObject **fields[] = {&future->batch, &future->headers, &future->index, &future->key, &future->timestamp, &future->value};
    for (size_t index = 0; index < sizeof fields / sizeof *fields; index++) Py_CLEAR(*fields[index]);
    if (type == future_struct.type && future_struct.free_count < SPARE_MAX)
        future_struct.free_list[future_struct.free_count++] = object;
    else
        type->tp_free(object);
    Py_DECREF(type);
}

int install_dealloc(Struct *of, PyObject *type, const char *const *names, int count, destructor dealloc) {
    Py_ssize_t offsets[8], expected_size = (Py_ssize_t)(sizeof(PyObject) + (size_t)count * sizeof(PyObject *));
    int is_known = PyType_Check(type) && PyType_IS_GC((PyTypeObject *)type) && ((PyTypeObject *)type)->tp_basicsize == expected_size;
    if (is_known && !find_slots(type, names, offsets, count)) return 0;
    for (int index = 0; is_known && index < count; index++)
        is_known = offsets[index] == (Py_ssize_t)(sizeof(PyObject) + (size_t)index * sizeof(PyObject *));
    if (!is_known) {
        PyErr_Format(PyExc_TypeError, "%R has an unexpected memory layout", type);
        return 0;
    }
    if (!is_first_class(&of->type, type)) {
        PyErr_Format(PyExc_TypeError, "the C extension is already bound to another copy of %R", type);
        return 0;
    }
    of->type->tp_dealloc = dealloc;
    return 1;
}

/* ---------------------------------------------------------------- Kafka's v2 format: batch_v2.py */

static inline unsigned char *put_varint(unsigned char *to, int64_t number) {
    uint64_t rest = (uint64_t)number << 1 ^ (uint64_t)(number >> 63);
    for (; rest > 127; rest >>= 7) *to++ = (unsigned char)(rest | 128);
    *to++ = (unsigned char)rest;
    return to;
}

static inline int varint_size(int64_t number) {
    uint64_t rest = (uint64_t)number << 1 ^ (uint64_t)(number >> 63);
    int size = 1;
    while (rest >>= 7) size++;
    return size;
}

static inline int take_varint(Reader *in, int64_t *number) {
    uint64_t found = 0;
    for (int shift = 0; shift < 63 && in->at < in->end; shift += 7) { /* longer ones fall back to Python */
        unsigned char byte = *in->at++;
        found |= (uint64_t)(byte & 127) << shift;
        if (byte < 128) {
            *number = (int64_t)(found >> 1) ^ -(int64_t)(found & 1);
            return 1;
        }
    }
    return 0;
}

static inline int64_t length_of(PyObject *bytes_or_none) {
    return bytes_or_none == Py_None ? -1 : (int64_t)PyBytes_GET_SIZE(bytes_or_none);
}

static inline unsigned char *put_length_prefixed(unsigned char *to, PyObject *bytes_or_none, int64_t length) {
    to = put_varint(to, length);
    if (length <= 0) return to;
    memcpy(to, PyBytes_AS_STRING(bytes_or_none), (size_t)length);
    return to + length;
}

PyDoc_STRVAR(encode_v2_doc,
             "encode_v2(count, timestamps, keys, values, first_offset) -> bytes | None\n\n"
             "Encode records in Kafka's v2 format. `timestamps` holds deltas. It, `keys` and `values` are each a list or\n"
             "one value for all records.");

static PyObject *encode_v2(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 5) return PyErr_Format(PyExc_TypeError, "encode_v2() takes 5 arguments");
    Py_ssize_t count = PyLong_AsSsize_t(args[0]);
    if (count == -1 && PyErr_Occurred()) return NULL;
    Column keys, values;
    int64_t first_time, highest, first_offset;
    int ignored;
    RETURN_NONE_UNLESS(count > 0 && count <= INT32_MAX && scan_column(args[2], count, 0, &keys) && scan_column(args[3], count, 0, &values));
    RETURN_NONE_UNLESS(scan_ints(args[1], count, &first_time, &highest, &ignored));
    RETURN_NONE_UNLESS(scan_ints(args[4], 1, &first_offset, &highest, &ignored) && first_offset >= 0 && first_offset <= INT32_MAX);
    /* Upper bound per record: length, attributes, timestamp, offset, key and value lengths, header count. */
    uint64_t capacity = (uint64_t)count * (10 + 1 + 10 + 5 + 5 + 5 + 1) + keys.bytes * (keys.list ? 1 : (uint64_t)count)
                    + values.bytes * (values.list ? 1 : (uint64_t)count);
    RETURN_NONE_UNLESS(capacity <= PY_SSIZE_T_MAX);
    PyObject *body = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)capacity);
    if (body == NULL) return NULL;
    unsigned char *start = (unsigned char *)PyBytes_AS_STRING(body), *to = start;
    for (Py_ssize_t index = 0; index < count; index++) {
        PyObject *key = item_of(&keys, index), *value = item_of(&values, index);
        int64_t time = int_at(args[1], index), offset = first_offset + index;
        int64_t key_length = length_of(key), value_length = length_of(value);
        to = put_varint(to, 2 + varint_size(time) + varint_size(offset) + varint_size(key_length) + varint_size(value_length)
                                + (key_length > 0 ? key_length : 0) + (value_length > 0 ? value_length : 0));
        *to++ = 0; /* attributes */
        to = put_varint(to, time);
        to = put_varint(to, offset);
        to = put_length_prefixed(to, key, key_length);
        to = put_length_prefixed(to, value, value_length);
        *to++ = 0; /* no headers */
    }
    if (_PyBytes_Resize(&body, to - start) < 0) return NULL;
    return body;
}

/* Read length-prefixed bytes, or None for length -1. Returns NULL without an error if the data is invalid. */
static inline PyObject *take_length_prefixed(Reader *in) {
    int64_t length;
    if (!take_varint(in, &length) || length < -1 || (length > 0 && (uint64_t)length > left(in))) return NULL;
    if (length < 0) return Py_NewRef(Py_None);
    in->at += length;
    return PyBytes_FromStringAndSize((const char *)in->at - length, (Py_ssize_t)length);
}

static PyObject *take_headers(Reader *in, int64_t count) {
    if (count < 0 || (uint64_t)count > left(in)) return NULL;
    PyObject *headers = PyTuple_New((Py_ssize_t)count);
    for (Py_ssize_t index = 0; headers != NULL && index < count; index++) {
        int64_t length;
        PyObject *name = NULL, *value = NULL, *pair = NULL;
        if (take_varint(in, &length) && length >= 0 && (uint64_t)length <= left(in)) {
            name = PyUnicode_DecodeUTF8((const char *)in->at, (Py_ssize_t)length, "replace");
            in->at += length;
        }
        if (name != NULL) value = take_length_prefixed(in);
        if (value != NULL) pair = PyTuple_Pack(2, name, value);
        Py_XDECREF(name);
        Py_XDECREF(value);
        if (pair == NULL)
            Py_CLEAR(headers);
        else
            PyTuple_SET_ITEM(headers, index, pair);
    }
    return headers;
}

/* Decode the next record into the columns at `index`. Returns 0 to fall back to Python, or on error. */
static int take_record(Reader *in, Py_ssize_t index, int64_t *offset, PyObject *columns[4], Py_ssize_t count) {
    int64_t length, time, headers;
    if (!take_varint(in, &length) || length < 1 || (uint64_t)length > left(in)) return 0;
    Reader record = {in->at + 1, in->at + length}; /* skip the attributes */
    in->at += length;
    if (!take_varint(&record, &time) || !take_varint(&record, offset)) return 0;
    PyObject *timestamp = PyLong_FromLongLong(time);
    if (timestamp == NULL) return 0;
    PyList_SET_ITEM(columns[0], index, timestamp);
    for (int column = 1; column < 3; column++) {
        PyObject *item = take_length_prefixed(&record);
        if (item == NULL) return 0;
        PyList_SET_ITEM(columns[column], index, item);
    }
    if (!take_varint(&record, &headers)) return 0;
    if (headers) {
        PyObject *found = take_headers(&record, headers);
        if (found == NULL) return 0;
        if (columns[3] == NULL) { /* the first record with headers: default the others to () */
            columns[3] = PyList_New(count);
            for (Py_ssize_t other = 0; columns[3] != NULL && other < count; other++)
                PyList_SET_ITEM(columns[3], other, Py_NewRef(no_headers));
        }
        if (columns[3] == NULL) Py_DECREF(found);
        if (columns[3] == NULL || PyList_SetItem(columns[3], index, found) < 0) return 0;
    }
    return !left(&record);
}

PyDoc_STRVAR(decode_v2_doc,
             "decode_v2(body, count) -> (timestamps, keys, values, headers | None, first_offset) | None\n\n"
             "Decode records in Kafka's v2 format into columns. Their offsets must be consecutive.");

static PyObject *decode_v2(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 2) return PyErr_Format(PyExc_TypeError, "decode_v2() takes 2 arguments");
    Py_ssize_t count = PyLong_AsSsize_t(args[1]);
    if (count == -1 && PyErr_Occurred()) return NULL;
    RETURN_NONE_UNLESS(PyBytes_CheckExact(args[0]) && count > 0 && count <= PyBytes_GET_SIZE(args[0]) / 7);
    const unsigned char *bytes = (const unsigned char *)PyBytes_AS_STRING(args[0]);
    Reader in = {bytes, bytes + PyBytes_GET_SIZE(args[0])};
    PyObject *columns[4] = {PyList_New(count), PyList_New(count), PyList_New(count), NULL};
    int64_t first = 0, offset = 0;
    int is_supported = columns[0] && columns[1] && columns[2];
    for (Py_ssize_t index = 0; is_supported && index < count; index++) {
        is_supported = take_record(&in, index, &offset, columns, count);
        if (!index) first = offset;
        if (offset != first + index) is_supported = 0;
    }
    if (is_supported && !left(&in))
        return Py_BuildValue("NNNNL", columns[0], columns[1], columns[2], columns[3] ? columns[3] : Py_NewRef(Py_None),
                             (long long)first);
    for (int column = 0; column < 4; column++) Py_XDECREF(columns[column]);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

/* ---------------------------------------------------------------- the module */

static void make_crc(Crc table, uint32_t polynomial) {
    for (uint32_t byte = 0; byte < 256; byte++) {
        uint32_t crc = byte;
        for (int bit = 0; bit < 8; bit++) crc = crc & 1 ? crc >> 1 ^ polynomial : crc >> 1;
        table[0][byte] = crc;
    }
    for (int zeros = 1; zeros < 8; zeros++)
        for (int byte = 0; byte < 256; byte++)
            table[zeros][byte] = table[zeros - 1][byte] >> 8 ^ table[0][table[zeros - 1][byte] & 255];
}

int is_unnoticed_child;

static void note_fork(void) { is_unnoticed_child = 1; }

PyDoc_STRVAR(fork_noticed_doc, "fork_noticed()\n\nEnable the fast paths again in a forked child.");

static PyObject *fork_noticed(PyObject *module, PyObject *ignored) {
    (void)module, (void)ignored;
    is_unnoticed_child = 0;
    Py_RETURN_NONE;
}

static PyMethodDef methods[] = {
    {"fork_noticed", fork_noticed, METH_NOARGS, fork_noticed_doc},
    {"decode_v2", (PyCFunction)(void (*)(void))decode_v2, METH_FASTCALL, decode_v2_doc},
    {"encode_columnar", (PyCFunction)(void (*)(void))encode_columnar, METH_FASTCALL, encode_columnar_doc},
    {"encode_v2", (PyCFunction)(void (*)(void))encode_v2, METH_FASTCALL, encode_v2_doc},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT, "streamlog._native._speedups", "Optional C fast paths for streamlog.", -1, methods, NULL, NULL, NULL, NULL,
};

PyMODINIT_FUNC PyInit__speedups(void) {
    if (pthread_atfork(NULL, NULL, note_fork) != 0) return PyErr_NoMemory();
    make_crc(key_crc, 0xedb88320);
    make_crc(batch_crc, 0x82f63b78);
    no_headers = PyTuple_New(0);
    if (no_headers == NULL || prepare_client() < 0 || prepare_lists() < 0 || prepare_reading() < 0 || prepare_consuming() < 0
        || prepare_sending() < 0 || prepare_writing() < 0) return NULL;
    PyObject *module = PyModule_Create(&definition);
    PyMethodDef *const others[] = {group_functions, stateful_functions, journal_functions, syncing_functions,
                                   column_functions, client_functions,    list_functions,    record_functions,  reading_functions,
                                   consuming_functions, sending_functions, writing_functions, json_functions,    vector_functions};
    for (size_t index = 0; module != NULL && index < sizeof others / sizeof *others; index++)
        if (PyModule_AddFunctions(module, others[index]) < 0) Py_CLEAR(module);
    if (module != NULL && PyModule_AddFunctions(module, timestamp_functions) < 0) Py_CLEAR(module);
    if (module != NULL && PyModule_AddFunctions(module, copy_functions) < 0) Py_CLEAR(module);
    return module;
}

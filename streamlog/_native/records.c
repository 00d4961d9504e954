/* Create Record objects from a batch, and recycle them.

   A record consists of five objects, and allocating and freeing them takes longer than the rest of a read. A
   deallocated record therefore goes on a free list, along with its key, value, offset and timestamp if
   nothing else references them. The next record overwrites them if the sizes match, while they are still in
   the CPU cache. */
#include "speedups.h"

enum { REUSED_BYTES_MAX = 1024 }; /* the largest key or value that is kept for reuse */
enum { SMALL_NUMBER_MAX = 256 };  /* CPython caches the integers up to this one */

/* The digits of an int, `ob_shash` and `_Py_NewReference` are private, so a CPython after 3.15 uses public functions
   instead. Raise the limit once the tests pass with it. */
#define HAS_KNOWN_INTERNALS (PY_VERSION_HEX < 0x03100000)

/* ---------------------------------------------------------------- overwriting objects in place */

/* Access to the digits of an int. Offsets and timestamps have one or two 30-bit digits. */
#if PYLONG_BITS_IN_DIGIT == 30 && HAS_KNOWN_INTERNALS
#define DIGITS(number) (((PyLongObject *)(number))->long_value.ob_digit)
#define DIGIT_TAG(number) (((PyLongObject *)(number))->long_value.lv_tag)
#define DIGIT_COUNT(number) (DIGIT_TAG(number) & 7 ? 0 : (Py_ssize_t)(DIGIT_TAG(number) >> 3))
#endif

/* Try to overwrite an int that has no other references. Returns whether it succeeded. */
static inline int try_overwrite(PyObject *number, int64_t value) {
#ifdef DIGITS
    if (value <= SMALL_NUMBER_MAX || value >> 60 || DIGIT_COUNT(number) != (value >> 30 ? 2 : 1)) return 0;
    DIGITS(number)[0] = (digit)(value & PyLong_MASK);
    if (value >> 30) DIGITS(number)[1] = (digit)(value >> 30);
    return 1;
#else
    (void)number, (void)value;
    return 0;
#endif
}

/* `put_number` and `put_bytes` set a field, reusing its object if possible. They return 0 on error. */
static inline int put_number(PyObject **field, int64_t value) {
    if (*field != NULL && try_overwrite(*field, value)) return 1;
    Py_CLEAR(*field);
    return (*field = PyLong_FromLongLong(value)) != NULL;
}

#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wdeprecated-declarations" /* ob_shash has no replacement */
static inline int put_bytes(PyObject **field, const unsigned char *from, size_t size) {
#if HAS_KNOWN_INTERNALS
    if (*field != NULL && from != NULL && (size_t)PyBytes_GET_SIZE(*field) == size) {
        memcpy(PyBytes_AS_STRING(*field), from, size);
        ((PyBytesObject *)*field)->ob_shash = -1; /* reset the cached hash */
        return 1;
    }
#endif
    Py_CLEAR(*field);
    return (*field = bytes_or_none(from, size)) != NULL;
}
#pragma GCC diagnostic pop

static inline int put_object(PyObject **field, PyObject *value) {
    Py_XSETREF(*field, Py_NewRef(value));
    return 1;
}

/* ---------------------------------------------------------------- a record */

/* Return a new or recycled record. Each field is NULL or holds an object that can be reused. */
static inline Record *blank_record(void) {
    if (record_struct.free_count) {
        PyObject *recycled = record_struct.free_list[--record_struct.free_count];
#if HAS_KNOWN_INTERNALS
        _Py_NewReference(recycled);
#else
        PyObject_Init(recycled, record_struct.type);
        Py_DECREF(record_struct.type); /* the record kept its reference to the type while on the free list */
#endif
        return (Record *)recycled;
    }
    Record *created = PyObject_GC_New(Record, record_struct.type);
    if (created != NULL)
        created->headers = created->key = created->offset = created->partition = created->timestamp = created->topic = created->value = NULL;
    return created;
}

static inline void keep_bytes(PyObject **field) {
    PyObject *item = *field;
    if (item != NULL && (Py_REFCNT(item) != 1 || !PyBytes_CheckExact(item) || PyBytes_GET_SIZE(item) > REUSED_BYTES_MAX)) Py_CLEAR(*field);
}

static inline void keep_number(PyObject **field) {
    if (*field != NULL && (Py_REFCNT(*field) != 1 || !PyLong_CheckExact(*field))) Py_CLEAR(*field);
}

/* Put a record on the free list, or free it. This also deallocates instances of subclasses, which are never
   reused. */
static void release_record(PyObject *object) {
    PyTypeObject *type = Py_TYPE(object);
    Record *record = (Record *)object;
    Py_CLEAR(record->headers);
    Py_CLEAR(record->partition);
    Py_CLEAR(record->topic);
    keep_bytes(&record->key);
    keep_bytes(&record->value);
    keep_number(&record->offset);
    keep_number(&record->timestamp);
    if (type == record_struct.type && record_struct.free_count < SPARE_MAX) {
        record_struct.free_list[record_struct.free_count++] = object;
        return;
    }
    Py_XDECREF(record->key);
    Py_XDECREF(record->value);
    Py_XDECREF(record->offset);
    Py_XDECREF(record->timestamp);
    type->tp_free(object);
    Py_DECREF(type);
}

static void dealloc_record(PyObject *object) {
    if (!PyObject_GC_IsTracked(object)) {
        release_record(object);
        return;
    }
    /* Records can be nested through their values. CPython's trashcan mechanism limits the recursion depth. */
    PyObject_GC_UnTrack(object);
    Py_TRASHCAN_BEGIN(object, dealloc_record)
    release_record(object);
    Py_TRASHCAN_END
}

PyDoc_STRVAR(bind_doc,
             "bind(Record)\n\n"
             "Set the class of the records that the extension creates. Raises TypeError if it has an unexpected layout,\n"
             "or if another class was bound first.");

static PyObject *bind(PyObject *module, PyObject *type) {
    (void)module;
    static const char *const names[] = {"headers", "key", "offset", "partition", "timestamp", "topic", "value"};
    if (!install_dealloc(&record_struct, type, names, 7, dealloc_record)) return NULL;
    Py_RETURN_NONE;
}

/* ---------------------------------------------------------------- decoding a batch */

PyObject *single_record(Reader body, const Decoded *batch, PyObject **headers) {
    Py_ssize_t fields;
    EncodedHeaders encoded;
    int64_t time, offset_delta;
    const unsigned char *key, *value;
    size_t key_size, value_size;
    if (!take_array(&body, &fields) || fields != 5 || !take_int(&body, &time) || !take_bytes(&body, &key, &key_size)
        || !take_bytes(&body, &value, &value_size) || !find_headers(&body, 1, &encoded) || !take_int(&body, &offset_delta)
        || offset_delta || left(&body) || !next_headers(&encoded, 0, headers)
        || __builtin_add_overflow(batch->timestamp, batch->has_append_time ? 0 : time, &time))
        return NULL;
    Record *record = blank_record();
    if (record == NULL) return NULL;
    record->headers = Py_NewRef(*headers);
    record->partition = Py_NewRef(batch->partition);
    record->topic = Py_NewRef(batch->topic);
    if (!put_number(&record->offset, batch->base_offset) || !put_number(&record->timestamp, time)
        || !put_bytes(&record->key, key, key_size) || !put_bytes(&record->value, value, value_size))
        Py_CLEAR(record);
    return (PyObject *)record;
}

/* Return a new reference to a list with these elements and `more` unfilled slots. If `list` has no space for them,
   its elements move to a new list with spare capacity, so that many small batches take linear time. */
static PyObject *with_capacity(PyObject *list, Py_ssize_t more) {
    if (!more) return Py_NewRef(list);
    Py_ssize_t count = PyList_GET_SIZE(list);
    PyObject *longer = count + more <= ((PyListObject *)list)->allocated ? Py_NewRef(list) : PyList_New(count + more + count / 4);
    if (longer == NULL) return NULL;
    PyObject **items = ((PyListObject *)longer)->ob_item;
    if (longer == list) memset(items + count, 0, (size_t)more * sizeof(PyObject *));
    else if (count) memcpy(items, ((PyListObject *)list)->ob_item, (size_t)count * sizeof(PyObject *));
    Py_SET_SIZE(list, 0);
    Py_SET_SIZE(longer, count + more);
    return longer;
}

int add_columnar_records(PyObject **records, Reader body, const Decoded *batch, int64_t start_offset, PyObject **headers) {
    Encoded columns;
    Py_ssize_t count = batch->count, known = PyList_GET_SIZE(*records);
    if (!find_columns(body, count, &columns)) return 0;
    int64_t first = columns.first_offset, last_delta = batch->last_offset_delta, base = batch->base_offset;
    if (first < 0 || first > last_delta || count - 1 > last_delta - first || base > INT64_MAX - last_delta) return 0;
    int64_t skipped = start_offset > base + first ? start_offset - base - first : 0;
    if (skipped > count) skipped = count; /* the loop also validates the headers of skipped records */
    PyObject *longer = with_capacity(*records, count - (Py_ssize_t)skipped);
    if (longer == NULL) return 0;
    Py_SETREF(*records, longer);
    PyObject *timestamp = NULL; /* shared by adjacent records with the same timestamp */
    PyObject *one_key = columns.has_keys ? NULL : bytes_or_none(columns.key, columns.key_size);
    PyObject *one_value = columns.has_values ? NULL : bytes_or_none(columns.value, columns.value_size);
    int64_t known_time = 0;
    int is_ok = (columns.has_keys || one_key) && (columns.has_values || one_value);
    for (Py_ssize_t index = 0; index < count && is_ok; index++) {
        if (columns.has_times) take_int(&columns.times, &columns.time);
        if (columns.has_keys) take_bytes(&columns.keys, &columns.key, &columns.key_size);
        if (columns.has_values) take_bytes(&columns.values, &columns.value, &columns.value_size);
        is_ok = next_headers(&columns.headers, index, headers);
        if (!is_ok || index < skipped) continue;
        int64_t time = batch->timestamp;
        is_ok = batch->has_append_time || !__builtin_add_overflow(time, columns.time, &time);
        if (is_ok && (timestamp == NULL || time != known_time)) {
            Py_XSETREF(timestamp, PyLong_FromLongLong(time));
            known_time = time;
            is_ok = timestamp != NULL;
        }
        Record *record = is_ok ? blank_record() : NULL;
        if (record == NULL) {
            is_ok = 0;
            break;
        }
        PyList_SET_ITEM(longer, known + index - (Py_ssize_t)skipped, (PyObject *)record);
        record->headers = Py_NewRef(*headers);
        record->partition = Py_NewRef(batch->partition);
        record->topic = Py_NewRef(batch->topic);
        is_ok = put_number(&record->offset, base + first + index) && put_object(&record->timestamp, timestamp)
                   && (one_key ? put_object(&record->key, one_key) : put_bytes(&record->key, columns.key, columns.key_size))
                   && (one_value ? put_object(&record->value, one_value) : put_bytes(&record->value, columns.value, columns.value_size));
    }
    Py_XDECREF(timestamp);
    Py_XDECREF(one_key);
    Py_XDECREF(one_value);
    if (!is_ok) PyList_SetSlice(longer, known, PY_SSIZE_T_MAX, NULL);
    return is_ok;
}

PyDoc_STRVAR(decode_columnar_doc,
             "decode_columnar(payload, start, count, last_offset_delta, topic, partition, base_offset, base_timestamp,\n"
             "                append_time, start_offset) -> list[Record] | None\n\n"
             "Decode the records from `start_offset` onward. `append_time` is the timestamp of all records, or None if\n"
             "each has its own.");

static PyObject *decode_columnar(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 10) return PyErr_Format(PyExc_TypeError, "decode_columnar() takes 10 arguments");
    RETURN_NONE_UNLESS(record_struct.type != NULL && PyBytes_CheckExact(args[0]));
    int has_append_time = args[8] != Py_None;
    Py_ssize_t start = PyLong_AsSsize_t(args[1]);
    Decoded batch = {args[4], args[5], PyLong_AsSsize_t(args[2]), PyLong_AsLongLong(args[6]), PyLong_AsLongLong(args[3]),
                     PyLong_AsLongLong(args[has_append_time ? 8 : 7]), has_append_time};
    int64_t start_offset = PyLong_AsLongLong(args[9]);
    if (PyErr_Occurred()) return NULL;
    RETURN_NONE_UNLESS(start >= 0 && start <= PyBytes_GET_SIZE(args[0]) && batch.count > 0);
    const unsigned char *bytes = (const unsigned char *)PyBytes_AS_STRING(args[0]);
    PyObject *records = PyList_New(0);
    if (records == NULL) return NULL;
    PyObject *headers = Py_NewRef(no_headers);
    int is_added = add_columnar_records(&records, (Reader){bytes + start, bytes + PyBytes_GET_SIZE(args[0])}, &batch, start_offset, &headers);
    Py_DECREF(headers);
    if (is_added) return records;
    Py_DECREF(records);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

PyMethodDef record_functions[] = {
    {"bind", bind, METH_O, bind_doc},
    {"decode_columnar", (PyCFunction)(void (*)(void))decode_columnar, METH_FASTCALL, decode_columnar_doc},
    {NULL, NULL, 0, NULL},
};

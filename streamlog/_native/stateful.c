/* The inner loops of joins and of stored rows: streams/steps/joins/candidates.py and sql/persistent/nested/stored_rows.py. */
#include "speedups.h"

#include <datetime.h>

/* ---------------------------------------------------------------- rows as MessagePack */

enum { FIELDS_MAX = 256, ROW_BYTES_MAX = 8192, SCALAR_BYTES_MAX = 32 };

static unsigned char *put_integer(unsigned char *to, int64_t number) {
    if (number >= -32 && number < 128) return put_big_endian(to, (uint64_t)number, 1);
    const int power = number < 0 ? (number < INT8_MIN) + (number < INT16_MIN) + (number < INT32_MIN)
                                 : (number > UINT8_MAX) + (number > UINT16_MAX) + (number > UINT32_MAX);
    *to++ = (unsigned char)((number < 0 ? 0xd0 : 0xcc) + power);
    return put_big_endian(to, (uint64_t)number, 1 << power);
}

/* Write a string or bytes. Returns NULL if that would pass `end`. */
static unsigned char *put_data(unsigned char *to, const unsigned char *end, const char *data, Py_ssize_t size, int is_string) {
    if (data == NULL || size > end - to - 3) return NULL;
    if (is_string && size < 32) {
        *to++ = (unsigned char)(0xa0 | size);
    } else {
        *to++ = (unsigned char)((is_string ? 0xd9 : 0xc4) + (size > UINT8_MAX));
        to = put_big_endian(to, (uint64_t)size, 1 + (size > UINT8_MAX));
    }
    memcpy(to, data, (size_t)size);
    return to + size;
}

static unsigned char *put_string(unsigned char *to, const unsigned char *end, PyObject *string) {
    Py_ssize_t size = 0;
    const char *data = string == NULL ? NULL : PyUnicode_AsUTF8AndSize(string, &size);
    return put_data(to, end, data, size, 1);
}

static inline unsigned char *put_digits(unsigned char *to, int separator, int number, int count) {
    *to++ = (unsigned char)separator;
    for (int index = count; index--; number /= 10) to[index] = (unsigned char)('0' + number % 10);
    return to + count;
}

static unsigned char *put_datetime(unsigned char *to, PyObject *value) {
    const int microsecond = PyDateTime_DATE_GET_MICROSECOND(value);
    to = put_digits(to, 0xa0 | (microsecond ? 26 : 19), PyDateTime_GET_YEAR(value), 4);
    to = put_digits(to, '-', PyDateTime_GET_MONTH(value), 2);
    to = put_digits(to, '-', PyDateTime_GET_DAY(value), 2);
    to = put_digits(to, 'T', PyDateTime_DATE_GET_HOUR(value), 2);
    to = put_digits(to, ':', PyDateTime_DATE_GET_MINUTE(value), 2);
    to = put_digits(to, ':', PyDateTime_DATE_GET_SECOND(value), 2);
    return microsecond ? put_digits(to, '.', microsecond, 6) : to;
}

/* Write a field. `kind` is the type that it is read back from a string as, or None. Returns NULL to fall back. */
static unsigned char *put_field(unsigned char *to, const unsigned char *end, PyObject *value, PyObject *kind) {
    if (value == NULL || end - to < SCALAR_BYTES_MAX) return NULL;
    if (value == Py_None) return put_big_endian(to, 0xc0, 1);
    if (kind != Py_None) {
        if ((PyObject *)Py_TYPE(value) != kind || PyTime_Check(value)) return NULL;
        if (PyDateTime_Check(value))
            return PyDateTime_DATE_GET_TZINFO(value) == Py_None && !PyDateTime_DATE_GET_FOLD(value) ? put_datetime(to, value) : NULL;
        PyObject *string = PyObject_Str(value);
        to = put_string(to, end, string);
        Py_XDECREF(string);
        return to;
    }
    if (PyLong_CheckExact(value)) {
        int overflow;
        const int64_t number = PyLong_AsLongLongAndOverflow(value, &overflow);
        return overflow ? NULL : put_integer(to, number);
    }
    if (PyUnicode_CheckExact(value)) return put_string(to, end, value);
    if (PyBytes_CheckExact(value)) return put_data(to, end, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value), 0);
    if (PyBool_Check(value)) return put_big_endian(to, value == Py_True ? 0xc3 : 0xc2, 1);
    if (!PyFloat_CheckExact(value)) return NULL;
    const double number = PyFloat_AS_DOUBLE(value);
    uint64_t bits;
    memcpy(&bits, &number, sizeof bits);
    *to++ = 0xcb;
    return put_big_endian(to, bits, 8);
}

PyDoc_STRVAR(pack_rows_doc, "pack_rows(rows, type, fields, kinds)\n--\n\nEncode each row as a MessagePack array, or return None.");

static PyObject *pack_rows(PyObject *module, PyObject *const *args, Py_ssize_t count) {
    RETURN_NONE_UNLESS(count == 4 && PyList_Check(args[0]) && PyType_Check(args[1]) && PyTuple_Check(args[2]) && PyTuple_Check(args[3]));
    const Py_ssize_t size = PyList_GET_SIZE(args[0]), width = PyTuple_GET_SIZE(args[2]);
    RETURN_NONE_UNLESS(width <= FIELDS_MAX && PyTuple_GET_SIZE(args[3]) == width);
    if (PyDateTimeAPI == NULL) PyDateTime_IMPORT;
    if (PyDateTimeAPI == NULL) return NULL;
    const char *names[FIELDS_MAX];
    Py_ssize_t offsets[FIELDS_MAX];
    for (Py_ssize_t field = 0; field < width; field++)
        if ((names[field] = PyUnicode_AsUTF8(PyTuple_GET_ITEM(args[2], field))) == NULL) return NULL;
    if (!find_slots(args[1], names, offsets, (int)width)) return NULL;
    unsigned char buffer[ROW_BYTES_MAX];
    unsigned char *const first = put_big_endian(buffer, width < 16 ? 0x90 | width : 0xdc0000 | width, width < 16 ? 1 : 3);
    PyObject *packed = PyList_New(size);
    for (Py_ssize_t index = 0; packed != NULL && index < size; index++) {
        PyObject *row = Py_NewRef(index < PyList_GET_SIZE(args[0]) ? PyList_GET_ITEM(args[0], index) : Py_None);
        unsigned char *to = (PyObject *)Py_TYPE(row) == args[1] ? first : NULL;
        for (Py_ssize_t field = 0; to != NULL && field < width; field++)
            to = put_field(to, buffer + sizeof buffer, FIELD(row, offsets[field]), PyTuple_GET_ITEM(args[3], field));
        Py_DECREF(row);
        if (to == NULL) {
            PyErr_Clear();
            Py_DECREF(packed);
            Py_RETURN_NONE;
        }
        PyObject *data = PyBytes_FromStringAndSize((const char *)buffer, to - buffer);
        PyList_SET_ITEM(packed, index, data);
        if (data == NULL) Py_CLEAR(packed);
    }
    return packed;
}

/* ---------------------------------------------------------------- the candidates of a join */

typedef struct {
    PyObject *own, *others;
    long long before_ms, after_ms, keep_ms, late_ms;
} Rule;

static inline int64_t minus(int64_t one, int64_t other) { return (int64_t)((uint64_t)one - (uint64_t)other); }

/* Return the timestamp of a record in a list. The caller checks for an error. */
static inline int64_t timestamp_at(PyObject *records, Py_ssize_t index) {
    static Attribute timestamp = {"timestamp"};
    PyObject *found = PyErr_Occurred() ? NULL : borrow_attribute(PyList_GET_ITEM(records, index), &timestamp);
    return found == NULL ? -1 : PyLong_AsLongLong(found);
}

/* Return how many of a key's records are at most `offset_ms` later than `time_ms`. */
static Py_ssize_t count_until(PyObject *records, int64_t time_ms, int64_t offset_ms) {
    Py_ssize_t low = 0, high = PyList_GET_SIZE(records);
    if (!high || minus(timestamp_at(records, high - 1), time_ms) <= offset_ms) return high;
    if (minus(timestamp_at(records, 0), time_ms) > offset_ms) return 0;
    while (low < high) {
        const Py_ssize_t middle = low + (high - low) / 2;
        if (minus(timestamp_at(records, middle), time_ms) <= offset_ms)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Return a borrowed reference to the records of a key, or NULL if it has none or on error. */
static inline PyObject *records_of(PyObject *by_key, PyObject *key) {
    PyObject *records = PyDict_GetItemWithError(by_key, key);
    if (records == NULL || PyList_CheckExact(records)) return records;
    PyErr_SetString(PyExc_TypeError, "the records of a key must be a list");
    return NULL;
}

/* Collect the candidates of one record, and insert it. The caller checks for an error. */
static void join_record(const Rule *rule, PyObject *key, PyObject *record, int64_t time_ms, int64_t now_ms, Py_ssize_t index,
                        PyObject *indexes, PyObject *candidates) {
    PyObject *found = records_of(rule->others, key);
    if (found != NULL) {
        const Py_ssize_t early = count_until(found, time_ms, -rule->before_ms - 1), expired = count_until(found, now_ms, -rule->keep_ms - 1);
        const Py_ssize_t end = count_until(found, time_ms, rule->after_ms);
        PyObject *number = index_object(index);
        for (Py_ssize_t at = early > expired ? early : expired; number != NULL && at < end; at++)
            if (PyList_Append(indexes, number) < 0 || PyList_Append(candidates, PyList_GET_ITEM(found, at)) < 0) break;
        Py_XDECREF(number);
    }
    PyObject *same = PyErr_Occurred() ? NULL : records_of(rule->own, key);
    if (same != NULL) {
        PyList_Insert(same, count_until(same, time_ms, 0), record);
    } else if (!PyErr_Occurred() && (same = PyList_New(1)) != NULL) {
        PyList_SET_ITEM(same, 0, Py_NewRef(record));
        PyDict_SetItem(rule->own, key, same);
        Py_DECREF(same);
    }
}

PyDoc_STRVAR(join_candidates_doc, "join_candidates(rules, sides, keys, records, start, now_ms, limit_ms, pairs_max)\n--\n\n"
                                  "Insert records into a join buffer, and find those that they may match.");

static PyObject *join_candidates(PyObject *module, PyObject *args) {
    Rule rules[2];
    PyObject *sides, *keys, *records;
    Py_ssize_t index, pairs_max;
    long long now_ms, limit_ms;
#define RULE(side) &PyDict_Type, &rules[side].own, &PyDict_Type, &rules[side].others, &rules[side].before_ms, &rules[side].after_ms, \
                   &rules[side].keep_ms, &rules[side].late_ms
    if (!PyArg_ParseTuple(args, "((O!O!LLLL)(O!O!LLLL))O!O!O!nLLn", RULE(0), RULE(1), &PyList_Type, &sides, &PyList_Type, &keys,
                          &PyList_Type, &records, &index, &now_ms, &limit_ms, &pairs_max)
        || index < 0 || rules[0].before_ms == INT64_MIN || rules[1].before_ms == INT64_MIN || rules[0].keep_ms == INT64_MIN
        || rules[1].keep_ms == INT64_MIN) {
        PyErr_Clear();
        Py_RETURN_NONE;
    }
    PyObject *indexes = PyList_New(0), *candidates = PyList_New(0), *dropped = PyList_New(0), *result = NULL;
    for (; !PyErr_Occurred() && PyList_GET_SIZE(candidates) < pairs_max; index++) {
        if (index >= PyList_GET_SIZE(sides) || index >= PyList_GET_SIZE(keys) || index >= PyList_GET_SIZE(records)) break;
        const Rule *rule = &rules[PyLong_AsLong(PyList_GET_ITEM(sides, index)) != 0];
        const int64_t time_ms = timestamp_at(records, index);
        if (PyErr_Occurred()) break;
        PyObject *key = Py_NewRef(PyList_GET_ITEM(keys, index)), *record = Py_NewRef(PyList_GET_ITEM(records, index));
        if (key == Py_None || (time_ms < now_ms && minus(now_ms, time_ms) > rule->late_ms)) {
            PyObject *number = index_object(index);
            if (number != NULL) PyList_Append(dropped, number);
            Py_XDECREF(number);
        } else {
            if (now_ms < time_ms && now_ms < limit_ms) now_ms = time_ms < limit_ms ? time_ms : limit_ms;
            join_record(rule, key, record, time_ms, now_ms, index, indexes, candidates);
        }
        Py_DECREF(key);
        Py_DECREF(record);
    }
    if (!PyErr_Occurred()) result = Py_BuildValue("nLOOO", index, now_ms, indexes, candidates, dropped);
    Py_XDECREF(indexes);
    Py_XDECREF(candidates);
    Py_XDECREF(dropped);
    return result;
}

PyMethodDef stateful_functions[] = {
    {"pack_rows", (PyCFunction)(void (*)(void))pack_rows, METH_FASTCALL, pack_rows_doc},
    {"join_candidates", join_candidates, METH_VARARGS, join_candidates_doc},
    {NULL, NULL, 0, NULL},
};

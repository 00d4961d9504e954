/* The inner loop of stream joins: streams/steps/joins/candidates.py. */
#include "speedups.h"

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
    {"join_candidates", join_candidates, METH_VARARGS, join_candidates_doc},
    {NULL, NULL, 0, NULL},
};

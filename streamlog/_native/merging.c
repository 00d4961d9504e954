/* Ordering the records of several partitions by time: streams/rows/batch.py and streams/tasks/intake.py. */
#include "speedups.h"

/* Read an int that fits into 64 bits. Returns whether the object is one. */
static inline int read_time(PyObject *object, long long *time) {
    int overflow = 1;
    if (PyLong_CheckExact(object)) *time = PyLong_AsLongLongAndOverflow(object, &overflow);
    return !overflow;
}

PyDoc_STRVAR(running_max_doc,
             "running_max(times, first) -> list | None\n\n"
             "Return the highest integer so far at each position of a list, starting from `first`.");

static PyObject *running_max(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 2) return PyErr_Format(PyExc_TypeError, "running_max() takes 2 arguments");
    PyObject *highest = args[1];
    long long highest_time = 0, time = 0;
    RETURN_NONE_UNLESS(PyList_CheckExact(args[0]) && read_time(highest, &highest_time));
    PyObject *results = PyList_GetSlice(args[0], 0, PY_SSIZE_T_MAX);
    for (Py_ssize_t row = 0; results != NULL && row < PyList_GET_SIZE(results); row++) {
        PyObject **item = &((PyListObject *)results)->ob_item[row];
        if (*item == highest) continue;
        if (!read_time(*item, &time)) {
            Py_DECREF(results);
            Py_RETURN_NONE;
        }
        if (time > highest_time) highest = *item, highest_time = time;
        else Py_SETREF(*item, Py_NewRef(highest));
    }
    return results;
}

enum { LISTS_MAX = 16 }; /* Each step compares the next time of every list. */

PyDoc_STRVAR(merged_places_doc,
             "merged_places(lists) -> list[list[int]] | None\n\n"
             "Return the position of each integer after merging some sorted lists. On a tie, the earlier list comes first.");

static PyObject *merged_places(PyObject *module, PyObject *lists) {
    (void)module;
    RETURN_NONE_UNLESS(PyTuple_CheckExact(lists) && PyTuple_GET_SIZE(lists) <= LISTS_MAX);
    const Py_ssize_t count = PyTuple_GET_SIZE(lists);
    for (Py_ssize_t index = 0; index < count; index++) RETURN_NONE_UNLESS(PyList_CheckExact(PyTuple_GET_ITEM(lists, index)));
    /* Each result starts as a copy, whose times are replaced by their positions. */
    PyObject *results = PyList_New(0), *copies[LISTS_MAX];
    Py_ssize_t next[LISTS_MAX] = {0};
    long long times[LISTS_MAX] = {0};
    int is_supported = results != NULL;
    for (Py_ssize_t index = 0; is_supported && index < count; index++) {
        PyObject *copy = copies[index] = PyList_GetSlice(PyTuple_GET_ITEM(lists, index), 0, PY_SSIZE_T_MAX);
        is_supported = copy != NULL && PyList_Append(results, copy) == 0 && (!PyList_GET_SIZE(copy) || read_time(PyList_GET_ITEM(copy, 0), &times[index]));
        Py_XDECREF(copy);
    }
    for (Py_ssize_t place = 0; is_supported; place++) {
        Py_ssize_t first = -1;
        for (Py_ssize_t index = 0; index < count; index++)
            if (next[index] < PyList_GET_SIZE(copies[index]) && (first < 0 || times[index] < times[first])) first = index;
        if (first < 0) return results;
        PyObject *copy = copies[first], *number = PyLong_FromSsize_t(place);
        is_supported = number != NULL && PyList_SetItem(copy, next[first]++, number) == 0
                       && (next[first] == PyList_GET_SIZE(copy) || read_time(PyList_GET_ITEM(copy, next[first]), &times[first]));
    }
    Py_XDECREF(results);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

PyMethodDef merging_functions[] = {
    {"merged_places", merged_places, METH_O, merged_places_doc},
    {"running_max", (PyCFunction)(void (*)(void))running_max, METH_FASTCALL, running_max_doc},
    {NULL, NULL, 0, NULL},
};

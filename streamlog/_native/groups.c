/* The loops of an aggregation: streams/rows/groupwise.py.

   Hashing, comparing and adding can run Python code, so the loops check the sizes of their inputs for each row
   and own the references that they use. */
#include "speedups.h"

enum { COUNT, SUM, MIN, MAX, LISTS };

PyDoc_STRVAR(number_keys_doc,
             "number_keys(numbers, keys) -> list[int] | None\n\n"
             "Return the number of each key in a dict. A missing key is added with the next number.");

static PyObject *number_keys(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 2) return PyErr_Format(PyExc_TypeError, "number_keys() takes 2 arguments");
    PyObject *numbers = args[0], *keys = args[1];
    RETURN_NONE_UNLESS(PyDict_CheckExact(numbers) && PyList_CheckExact(keys));
    PyObject *groups = PyList_New(0);
    for (Py_ssize_t row = 0; groups != NULL && row < PyList_GET_SIZE(keys); row++) {
        PyObject *key = Py_NewRef(PyList_GET_ITEM(keys, row)), *number = Py_XNewRef(PyDict_GetItemWithError(numbers, key));
        if (number == NULL && !PyErr_Occurred() && (number = PyLong_FromSsize_t(PyDict_GET_SIZE(numbers))) != NULL
            && PyDict_SetItem(numbers, key, number) < 0)
            Py_CLEAR(number);
        if (number == NULL || PyList_Append(groups, number) < 0) Py_CLEAR(groups);
        Py_XDECREF(number);
        Py_DECREF(key);
    }
    return groups;
}

/* Return a new reference to a group's result after one more value. `before` is NULL for its first value. */
static inline PyObject *folded(long operation, PyObject *before, PyObject *value, PyObject *zero) {
    if (operation == SUM) return PyNumber_Add(before == NULL ? zero : before, value);
    if (operation == LISTS) {
        PyObject *list = before == NULL ? PyList_New(0) : Py_NewRef(before);
        if (list != NULL && PyList_Append(list, value) < 0) Py_CLEAR(list);
        return list;
    }
    const int replaces = before == NULL ? 1 : PyObject_RichCompareBool(value, before, operation == MIN ? Py_LT : Py_GT);
    return replaces < 0 ? NULL : Py_NewRef(replaces ? value : before);
}

typedef struct {
    PyObject *result;
    Py_ssize_t count;
} Group;

/* Fold the values of a column into their groups. Returns 0 on error. */
static int fold_rows(long operation, PyObject *numbers, PyObject *column, Group *groups, Py_ssize_t size) {
    PyObject *zero = PyLong_FromLong(0);
    int is_ok = zero != NULL;
    for (Py_ssize_t row = 0; is_ok && row < PyList_GET_SIZE(numbers) && row < PyList_GET_SIZE(column); row++) {
        PyObject *value = PyList_GET_ITEM(column, row);
        if (value == Py_None) continue;
        const Py_ssize_t number = PyLong_AsSsize_t(PyList_GET_ITEM(numbers, row));
        if (number < 0 || number >= size) {
            if (!PyErr_Occurred()) PyErr_SetString(PyExc_IndexError, "group number out of range");
            is_ok = 0;
        } else if (operation == COUNT) {
            groups[number].count++;
        } else {
            Py_INCREF(value);
            PyObject *result = folded(operation, groups[number].result, value, zero);
            Py_DECREF(value);
            Py_XSETREF(groups[number].result, result);
            is_ok = result != NULL;
        }
    }
    Py_XDECREF(zero);
    return is_ok;
}

PyDoc_STRVAR(fold_groups_doc,
             "fold_groups(operation, groups, count, column) -> list | None\n\n"
             "Return the count, sum, minimum, maximum or list of each group's values, or None if it has none.");

static PyObject *fold_groups(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 4) return PyErr_Format(PyExc_TypeError, "fold_groups() takes 4 arguments");
    RETURN_NONE_UNLESS(PyLong_CheckExact(args[0]) && PyLong_CheckExact(args[2]));
    const long operation = PyLong_AsLong(args[0]);
    const Py_ssize_t size = PyLong_AsSsize_t(args[2]);
    if (PyErr_Occurred()) return NULL;
    RETURN_NONE_UNLESS(operation >= COUNT && operation <= LISTS && size > 0);
    RETURN_NONE_UNLESS(PyList_CheckExact(args[1]) && PyList_CheckExact(args[3]));
    RETURN_NONE_UNLESS(PyList_GET_SIZE(args[1]) == PyList_GET_SIZE(args[3]));
    Group *groups = PyMem_Calloc((size_t)size, sizeof(Group));
    if (groups == NULL) return PyErr_NoMemory();
    PyObject *results = fold_rows(operation, args[1], args[3], groups, size) ? PyList_New(size) : NULL;
    for (Py_ssize_t number = 0; number < size; number++) {
        PyObject *result = groups[number].result;
        if (results == NULL) {
            Py_XDECREF(result);
            continue;
        }
        if (result == NULL) result = groups[number].count ? PyLong_FromSsize_t(groups[number].count) : Py_NewRef(Py_None);
        if (result == NULL)
            Py_CLEAR(results);
        else
            PyList_SET_ITEM(results, number, result);
    }
    PyMem_Free(groups);
    return results;
}

PyMethodDef group_functions[] = {
    {"fold_groups", (PyCFunction)(void (*)(void))fold_groups, METH_FASTCALL, fold_groups_doc},
    {"number_keys", (PyCFunction)(void (*)(void))number_keys, METH_FASTCALL, number_keys_doc},
    {NULL, NULL, 0, NULL},
};

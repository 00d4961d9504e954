/* The loops of an aggregation: streams/rows/group_reduce.py and streams/steps/aggregates/members.py.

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
static inline PyObject *reduced(long operation, PyObject *before, PyObject *value, PyObject *zero) {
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

/* Reduce the values of a column by group. Returns 0 on error. */
static int reduce_rows(long operation, PyObject *numbers, PyObject *column, Group *groups, Py_ssize_t size) {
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
            PyObject *result = reduced(operation, groups[number].result, value, zero);
            Py_DECREF(value);
            Py_XSETREF(groups[number].result, result);
            is_ok = result != NULL;
        }
    }
    Py_XDECREF(zero);
    return is_ok;
}

PyDoc_STRVAR(reduce_groups_doc,
             "reduce_groups(operation, groups, count, column) -> list | None\n\n"
             "Return the count, sum, minimum, maximum or list of each group's values, or None if it has none.");

static PyObject *reduce_groups(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 4) return PyErr_Format(PyExc_TypeError, "reduce_groups() takes 4 arguments");
    RETURN_NONE_UNLESS(PyLong_CheckExact(args[0]) && PyLong_CheckExact(args[2]));
    const long operation = PyLong_AsLong(args[0]);
    const Py_ssize_t size = PyLong_AsSsize_t(args[2]);
    if (PyErr_Occurred()) return NULL;
    RETURN_NONE_UNLESS(operation >= COUNT && operation <= LISTS && size > 0);
    RETURN_NONE_UNLESS(PyList_CheckExact(args[1]) && PyList_CheckExact(args[3]));
    RETURN_NONE_UNLESS(PyList_GET_SIZE(args[1]) == PyList_GET_SIZE(args[3]));
    Group *groups = PyMem_Calloc((size_t)size, sizeof(Group));
    if (groups == NULL) return PyErr_NoMemory();
    PyObject *results = reduce_rows(operation, args[1], args[3], groups, size) ? PyList_New(size) : NULL;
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

/* Return a prefix followed by the identity of a value. That of an integer is its decimal digits. */
static PyObject *member_key(PyObject *prefix, PyObject *value, PyObject *identify) {
    char digits[24], *const end = digits + sizeof digits, *start = end;
    int overflow = 0;
    long long number = PyLong_CheckExact(value) ? PyLong_AsLongLongAndOverflow(value, &overflow) : -1;
    if (number < 0) {
        PyObject *tail = PyObject_CallOneArg(identify, value), *key = tail == NULL ? NULL : PyNumber_Add(prefix, tail);
        Py_XDECREF(tail);
        return key;
    }
    do *--start = (char)('0' + number % 10);
    while (number /= 10);
    PyObject *key = PyBytes_FromStringAndSize(NULL, PyBytes_GET_SIZE(prefix) + (end - start));
    if (key == NULL) return NULL;
    memcpy(PyBytes_AS_STRING(key), PyBytes_AS_STRING(prefix), (size_t)PyBytes_GET_SIZE(prefix));
    memcpy(PyBytes_AS_STRING(key) + PyBytes_GET_SIZE(prefix), start, (size_t)(end - start));
    return key;
}

/* Set a bit of a member in `changed`. Returns 1 if it was not set, 0 if it was, or -1 on error. */
static int mark_member(PyObject *changed, PyObject *stored, PyObject *key, long long bit) {
    PyObject *found = PyDict_GetItemWithError(changed, key);
    if (found == NULL && !PyErr_Occurred()) found = PyDict_GetItemWithError(stored, key);
    const long long bits = found == NULL ? 0 : PyLong_AsLongLong(found);
    if (PyErr_Occurred()) return -1;
    if (bits & bit) return 0;
    PyObject *marked = PyLong_FromLongLong(bits | bit);
    const int result = marked == NULL || PyDict_SetItem(changed, key, marked) < 0 ? -1 : 1;
    Py_XDECREF(marked);
    return result;
}

PyDoc_STRVAR(mark_members_doc,
             "mark_members(changed, stored, prefixes, lists, bit, identify) -> list[int] | None\n\n"
             "Set a bit for each value in each group's list, and return how many were new in each group.");

static PyObject *mark_members(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 6) return PyErr_Format(PyExc_TypeError, "mark_members() takes 6 arguments");
    PyObject *changed = args[0], *stored = args[1], *prefixes = args[2], *lists = args[3];
    RETURN_NONE_UNLESS(PyDict_CheckExact(changed) && PyDict_CheckExact(stored) && PyList_CheckExact(prefixes) && PyList_CheckExact(lists));
    const long long bit = PyLong_AsLongLong(args[4]);
    PyObject *counts = PyErr_Occurred() ? NULL : PyList_New(0);
    for (Py_ssize_t group = 0; counts != NULL && group < PyList_GET_SIZE(lists) && group < PyList_GET_SIZE(prefixes); group++) {
        PyObject *prefix = Py_NewRef(PyList_GET_ITEM(prefixes, group)), *values = Py_NewRef(PyList_GET_ITEM(lists, group));
        Py_ssize_t count = 0;
        int result = PyBytes_CheckExact(prefix) && (values == Py_None || PyList_Check(values)) ? 0 : -1;
        if (result < 0) PyErr_SetString(PyExc_TypeError, "mark_members() takes bytes, and lists or None");
        for (Py_ssize_t index = 0; result >= 0 && values != Py_None && index < PyList_GET_SIZE(values); index++) {
            PyObject *value = Py_NewRef(PyList_GET_ITEM(values, index)), *key = member_key(prefix, value, args[5]);
            count += result = key == NULL ? -1 : mark_member(changed, stored, key, bit);
            Py_XDECREF(key);
            Py_DECREF(value);
        }
        PyObject *number = result < 0 ? NULL : PyLong_FromSsize_t(count);
        if (number == NULL || PyList_Append(counts, number) < 0) Py_CLEAR(counts);
        Py_XDECREF(number);
        Py_DECREF(values);
        Py_DECREF(prefix);
    }
    return counts;
}

PyMethodDef group_functions[] = {
    {"mark_members", (PyCFunction)(void (*)(void))mark_members, METH_FASTCALL, mark_members_doc},
    {"reduce_groups", (PyCFunction)(void (*)(void))reduce_groups, METH_FASTCALL, reduce_groups_doc},
    {"number_keys", (PyCFunction)(void (*)(void))number_keys, METH_FASTCALL, number_keys_doc},
    {NULL, NULL, 0, NULL},
};

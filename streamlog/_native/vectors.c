/* Operations on whole columns of a SQL query: sql/columns/vectors.py. */
#include "speedups.h"

#include <float.h>
#include <math.h>

PyDoc_STRVAR(masked_doc,
             "masked(column, mask) -> list | None\n\n"
             "Return the elements whose mask is True. The mask consists of True, False and None.");

static PyObject *masked(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 2) return PyErr_Format(PyExc_TypeError, "masked() takes 2 arguments");
    PyObject *column = args[0], *mask = args[1];
    RETURN_NONE_UNLESS(PyList_CheckExact(column) && PyList_CheckExact(mask));
    /* Allocate first, because a garbage collection could change the lists. */
    PyObject *kept = PyList_New(PyList_GET_SIZE(column));
    if (kept == NULL) return NULL;
    const Py_ssize_t count = PyList_GET_SIZE(kept);
    int is_supported = count == PyList_GET_SIZE(column) && count == PyList_GET_SIZE(mask);
    Py_ssize_t size = 0;
    for (Py_ssize_t row = 0; is_supported && row < count; row++) {
        PyObject *flag = PyList_GET_ITEM(mask, row);
        if (flag == Py_True) PyList_SET_ITEM(kept, size++, Py_NewRef(PyList_GET_ITEM(column, row)));
        else is_supported = flag == Py_False || flag == Py_None;
    }
    Py_SET_SIZE(kept, size);
    /* Copy a short result, so that it does not hold the capacity for all rows. */
    if (!is_supported || size < count / 2) Py_SETREF(kept, is_supported ? PyList_GetSlice(kept, 0, size) : Py_NewRef(Py_None));
    return kept;
}

/* Return whether a value is certainly no further in a direction than the last element of a list. */
static inline int is_dominated(PyObject *value, PyObject *list, long direction) {
    if (!PyList_CheckExact(list) || !PyList_GET_SIZE(list)) return 0;
    PyObject *last = PyList_GET_ITEM(list, PyList_GET_SIZE(list) - 1);
    PyObject *low = direction > 0 ? value : last, *high = direction > 0 ? last : value;
    if (PyFloat_CheckExact(low) && PyFloat_CheckExact(high)) return PyFloat_AS_DOUBLE(low) <= PyFloat_AS_DOUBLE(high);
    return PyLong_CheckExact(low) && PyLong_CheckExact(high) && PyObject_RichCompareBool(low, high, Py_LE) > 0;
}

PyDoc_STRVAR(append_by_key_doc,
             "append_by_key(lists, keys, column, direction) -> True | None\n\n"
             "Append each element of a column to the list of its key in a dict, creating missing lists.");

static PyObject *append_by_key(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 4) return PyErr_Format(PyExc_TypeError, "append_by_key() takes 4 arguments");
    const long direction = PyLong_AsLong(args[3]);
    if (direction == -1 && PyErr_Occurred()) return NULL;
    PyObject *lists = args[0], *keys = args[1], *column = args[2];
    RETURN_NONE_UNLESS(PyDict_Check(lists) && PyList_CheckExact(keys) && PyList_CheckExact(column));
    /* Hashing and comparing a key can run Python code, so check the sizes for each row and own the references. */
    for (Py_ssize_t row = 0; row < PyList_GET_SIZE(keys) && row < PyList_GET_SIZE(column); row++) {
        PyObject *key = Py_NewRef(PyList_GET_ITEM(keys, row)), *value = Py_NewRef(PyList_GET_ITEM(column, row));
        PyObject *list = Py_XNewRef(PyDict_GetItemWithError(lists, key));
        if (list == NULL && !PyErr_Occurred() && (list = PyList_New(0)) != NULL && PyDict_SetItem(lists, key, list) < 0) Py_CLEAR(list);
        int has_failed = list == NULL || (!(direction && is_dominated(value, list, direction)) && PyList_Append(list, value) < 0);
        Py_XDECREF(list);
        Py_DECREF(key);
        Py_DECREF(value);
        if (has_failed) return NULL;
    }
    Py_RETURN_TRUE;
}

PyDoc_STRVAR(is_uniform_doc,
             "is_uniform(column) -> bool\n\n"
             "Return whether a column is a non-empty list of only strings, only integers or only floats other than NaN.");

static PyObject *is_uniform(PyObject *module, PyObject *column) {
    (void)module;
    if (!PyList_CheckExact(column) || !PyList_GET_SIZE(column)) Py_RETURN_FALSE;
    PyTypeObject *type = Py_TYPE(PyList_GET_ITEM(column, 0));
    if (type != &PyUnicode_Type && type != &PyLong_Type && type != &PyFloat_Type) Py_RETURN_FALSE;
    for (Py_ssize_t row = 0; row < PyList_GET_SIZE(column); row++) {
        PyObject *value = PyList_GET_ITEM(column, row);
        if (Py_TYPE(value) != type || (type == &PyFloat_Type && isnan(PyFloat_AS_DOUBLE(value)))) Py_RETURN_FALSE;
    }
    Py_RETURN_TRUE;
}

PyDoc_STRVAR(types_in_doc,
             "types_in(column) -> set | None\n\n"
             "Return the types of the elements of a list or tuple.");

static PyObject *types_in(PyObject *module, PyObject *column) {
    (void)module;
    RETURN_NONE_UNLESS(PyList_CheckExact(column) || PyTuple_CheckExact(column));
    PyObject *types = PySet_New(NULL);
    PyTypeObject *last = NULL;
    /* Hashing a type can run Python code, so check the size for each row and own the reference. */
    for (Py_ssize_t row = 0; types != NULL && row < PySequence_Fast_GET_SIZE(column); row++) {
        PyTypeObject *type = Py_TYPE(PySequence_Fast_GET_ITEM(column, row));
        if (type == last) continue;
        last = type;
        Py_INCREF(type);
        if (PySet_Add(types, (PyObject *)type) < 0) Py_CLEAR(types);
        Py_DECREF(type);
    }
    return types;
}

PyDoc_STRVAR(split_lines_doc,
             "split_lines(data) -> list | None\n\n"
             "Return the lines of a bytes object that end with a newline, without it.");

static PyObject *split_lines(PyObject *module, PyObject *data) {
    (void)module;
    RETURN_NONE_UNLESS(PyBytes_CheckExact(data));
    const char *at = PyBytes_AS_STRING(data), *limit = at + PyBytes_GET_SIZE(data), *end;
    PyObject *lines = PyList_New(0);
    for (; lines != NULL && (end = memchr(at, '\n', (size_t)(limit - at))) != NULL; at = end + 1) {
        PyObject *line = PyBytes_FromStringAndSize(at, end - at);
        if (line == NULL || PyList_Append(lines, line) < 0) Py_CLEAR(lines);
        Py_XDECREF(line);
    }
    return lines;
}

/* ---------------------------------------------------------------- operators */

enum { ADD, SUBTRACT, MULTIPLY, LESS, AT_MOST, EQUAL, UNEQUAL, GREATER, AT_LEAST, OPERATOR_COUNT };
static const char *const signs[OPERATOR_COUNT] = {"+", "-", "*", "<", "<=", "==", "!=", ">", ">="};
/* A double represents every integer of a smaller magnitude exactly. */
static const double exact_limit = 0x1p53;

typedef struct {
    double value;
    int is_integer;
} Number;

/* Read a float or an integer that a double can represent. Returns whether the object is one. */
static inline int read_number(PyObject *object, Number *number) {
    if ((number->is_integer = PyLong_CheckExact(object))) {
        int overflow;
        number->value = (double)PyLong_AsLongLongAndOverflow(object, &overflow);
        return !overflow && fabs(number->value) < exact_limit;
    }
    if (!PyFloat_CheckExact(object)) return 0;
    number->value = PyFloat_AS_DOUBLE(object);
    return 1;
}

/* Apply an operator. Returns NULL without an error if an integer result might be inexact. */
static inline PyObject *apply(int operator, Number left, Number right) {
    const double a = left.value, b = right.value;
    if (operator >= LESS) {
        const int results[] = {a < b, a <= b, a == b, a != b, a > b, a >= b};
        return Py_NewRef(results[operator - LESS] ? Py_True : Py_False);
    }
    const double result = operator == ADD ? a + b : operator == SUBTRACT ? a - b : a * b;
    if (!left.is_integer || !right.is_integer) return PyFloat_FromDouble(result);
    return fabs(result) < exact_limit ? PyLong_FromLongLong((long long)result) : NULL;
}

PyDoc_STRVAR(operate_doc,
             "operate(sign, left, right) -> list | None\n\n"
             "Apply a Python operator to each row of two lists of numbers, or of one list and one number.");

static PyObject *operate(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 3) return PyErr_Format(PyExc_TypeError, "operate() takes 3 arguments");
    PyObject *left = args[1], *right = args[2];
    const int is_left_list = PyList_CheckExact(left), is_right_list = PyList_CheckExact(right);
    RETURN_NONE_UNLESS(PyUnicode_Check(args[0]) && (is_left_list || is_right_list) && FLT_EVAL_METHOD == 0);
    int operator = 0;
    while (operator < OPERATOR_COUNT && PyUnicode_CompareWithASCIIString(args[0], signs[operator])) operator++;
    Number a = {0, 0}, b = {0, 0};
    RETURN_NONE_UNLESS(operator < OPERATOR_COUNT && (is_left_list || read_number(left, &a)) && (is_right_list || read_number(right, &b)));
    /* Allocate first, because a garbage collection could change the lists. Creating numbers does not start one. */
    const Py_ssize_t count = PyList_GET_SIZE(is_left_list ? left : right);
    PyObject *results = PyList_New(count);
    if (results == NULL) return NULL;
    int is_supported = (!is_left_list || PyList_GET_SIZE(left) == count) && (!is_right_list || PyList_GET_SIZE(right) == count);
    for (Py_ssize_t row = 0; is_supported && row < count; row++) {
        is_supported = (!is_left_list || read_number(PyList_GET_ITEM(left, row), &a)) && (!is_right_list || read_number(PyList_GET_ITEM(right, row), &b));
        PyObject *result = is_supported ? apply(operator, a, b) : NULL;
        PyList_SET_ITEM(results, row, result);
        is_supported = result != NULL;
    }
    if (is_supported) return results;
    Py_DECREF(results);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

PyMethodDef vector_functions[] = {
    {"append_by_key", (PyCFunction)(void (*)(void))append_by_key, METH_FASTCALL, append_by_key_doc},
    {"is_uniform", is_uniform, METH_O, is_uniform_doc},
    {"masked", (PyCFunction)(void (*)(void))masked, METH_FASTCALL, masked_doc},
    {"operate", (PyCFunction)(void (*)(void))operate, METH_FASTCALL, operate_doc},
    {"split_lines", split_lines, METH_O, split_lines_doc},
    {"types_in", types_in, METH_O, types_in_doc},
    {NULL, NULL, 0, NULL},
};

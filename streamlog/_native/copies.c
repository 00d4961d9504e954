/* Deep copies of values: streams/rows/copies.py. */
#include "speedups.h"

#include <structmember.h>

enum { DEPTH_MAX = 200 };

static PyObject *copy_object(PyObject *value, PyObject *copiers, int depth);

static inline int is_scalar(PyObject *value) {
    const PyTypeObject *type = Py_TYPE(value);
    return type == &PyUnicode_Type || type == &PyLong_Type || type == &PyFloat_Type || value == Py_None || type == &PyBool_Type
           || type == &PyBytes_Type;
}

/* Replace the object at `place` by its copy. Returns whether that succeeded. */
static inline int copy_in_place(PyObject **place, PyObject *copiers, int depth) {
    if (*place == NULL || is_scalar(*place)) return 1;
    PyObject *copy = copy_object(*place, copiers, depth + 1);
    if (copy != NULL) Py_SETREF(*place, copy);
    return copy != NULL;
}

/* Each container is first copied shallowly, so that Python code that runs meanwhile cannot resize it. */

static PyObject *copy_dict(PyObject *value, PyObject *copiers, int depth) {
    PyObject *result = PyDict_Copy(value), *key, *item;
    for (Py_ssize_t position = 0; result != NULL && PyDict_Next(result, &position, &key, &item);) {
        if (is_scalar(item)) continue;
        PyObject *copy = copy_object(item, copiers, depth + 1);
        if (copy == NULL || (copy != item && PyDict_SetItem(result, key, copy) < 0)) Py_CLEAR(result);
        Py_XDECREF(copy);
    }
    return result;
}

static PyObject *copy_to_list(PyObject *value, PyObject *copiers, int depth) {
    PyObject *result = PySequence_List(value);
    for (Py_ssize_t index = 0; result != NULL && index < PyList_GET_SIZE(result); index++)
        if (!copy_in_place(&PySequence_Fast_ITEMS(result)[index], copiers, depth)) Py_CLEAR(result);
    return result;
}

static PyObject *copy_tuple(PyObject *value, PyObject *copiers, int depth) {
    Py_ssize_t scalars = 0;
    while (scalars < PyTuple_GET_SIZE(value) && is_scalar(PyTuple_GET_ITEM(value, scalars))) scalars++;
    if (scalars == PyTuple_GET_SIZE(value)) return Py_NewRef(value);
    PyObject *items = copy_to_list(value, copiers, depth);
    PyObject *result = items == NULL ? NULL : PyList_AsTuple(items);
    Py_XDECREF(items);
    return result;
}

/* Copy an instance whose state is in its `__dict__`, if it has one, and in the slots that `members` describe. */
static PyObject *copy_slots(PyObject *value, PyObject *members, PyObject *copiers, int depth) {
    PyTypeObject *type = Py_TYPE(value);
    PyObject *result = type->tp_alloc(type, 0);
    for (Py_ssize_t index = 0; result != NULL && index < PyTuple_GET_SIZE(members); index++) {
        PyMemberDescrObject *member = (PyMemberDescrObject *)PyTuple_GET_ITEM(members, index);
        if (!Py_IS_TYPE(member, &PyMemberDescr_Type) || member->d_member->type != T_OBJECT_EX
            || !PyObject_TypeCheck(value, PyDescr_TYPE(member))) {
            Py_DECREF(result);
            return PyErr_Format(PyExc_TypeError, "%R is not a slot of %R", member, type);
        }
        PyObject **place = &FIELD(result, member->d_member->offset);
        Py_XSETREF(*place, Py_XNewRef(FIELD(value, member->d_member->offset)));
        if (!copy_in_place(place, copiers, depth)) Py_CLEAR(result);
    }
    if (result == NULL || type->tp_dictoffset == 0) return result;
    PyObject *attributes = PyObject_GenericGetDict(value, NULL);
    if (attributes != NULL) Py_SETREF(attributes, copy_dict(attributes, copiers, depth));
    if (attributes == NULL || PyObject_GenericSetDict(result, attributes, NULL) < 0) Py_CLEAR(result);
    Py_XDECREF(attributes);
    return result;
}

static PyObject *copy_object(PyObject *value, PyObject *copiers, int depth) {
    if (depth > DEPTH_MAX) return PyErr_Format(PyExc_RecursionError, "the value is nested too deeply");
    if (PyDict_CheckExact(value)) return copy_dict(value, copiers, depth);
    if (PyList_CheckExact(value)) return copy_to_list(value, copiers, depth);
    if (PyTuple_CheckExact(value)) return copy_tuple(value, copiers, depth);
    PyObject *copier = Py_XNewRef(PyDict_GetItemWithError(copiers, (PyObject *)Py_TYPE(value)));
    if (copier == NULL && !PyErr_Occurred()) copier = PyObject_GetItem(copiers, (PyObject *)Py_TYPE(value));
    if (copier == NULL) return NULL;
    PyObject *result = copier == Py_None       ? Py_NewRef(value)
                       : PyTuple_Check(copier) ? copy_slots(value, copier, copiers, depth)
                                               : PyObject_CallOneArg(copier, value);
    Py_DECREF(copier);
    return result;
}

/* `bound` holds the arguments of `copy_function`. */
static PyObject *copied(PyObject *bound, PyObject *value) {
    if (is_scalar(value)) return Py_NewRef(value);
    PyObject *result = copy_object(value, PyTuple_GET_ITEM(bound, 0), 0), *fallback = PyTuple_GET_ITEM(bound, 1);
    if (result != NULL || fallback == Py_None || !PyErr_ExceptionMatches(PyExc_RecursionError)) return result;
    PyErr_Clear();
    return PyObject_CallOneArg(fallback, value);
}

PyDoc_STRVAR(copy_function_doc, "copy_function(copiers, fallback)\n--\n\n"
                                "Return a function that copies a value. Unless `fallback` is None, it copies those that are nested too deeply.");

static PyObject *copy_function(PyObject *module, PyObject *args) {
    static PyMethodDef definition = {"copied", copied, METH_O, "copied(value)\n--\n\nReturn a deep copy."};
    PyObject *copiers, *fallback;
    return PyArg_ParseTuple(args, "O!O", &PyDict_Type, &copiers, &fallback) ? PyCFunction_New(&definition, args) : NULL;
}

PyMethodDef copy_functions[] = {
    {"copy_function", copy_function, METH_VARARGS, copy_function_doc},
    {NULL, NULL, 0, NULL},
};

/* Fast access to the attributes of Python objects. Most are slots, whose offsets are looked up once per
   class. Reading a slot directly costs about a twentieth of a generic lookup. */
#include "speedups.h"

#include <structmember.h>

int find_attribute(PyTypeObject *type, Attribute *attribute) {
    if (attribute->name == NULL && (attribute->name = PyUnicode_InternFromString(attribute->text)) == NULL) return 0;
    PyObject *member = PyObject_GetAttr((PyObject *)type, attribute->name);
    if (member == NULL) PyErr_Clear(); /* instances may still have the attribute */
    PyMemberDef *slot = member != NULL && Py_IS_TYPE(member, &PyMemberDescr_Type) ? ((PyMemberDescrObject *)member)->d_member : NULL;
    attribute->slot = slot != NULL && slot->type == T_OBJECT_EX ? slot->offset : 0;
    Py_XDECREF(member);
    Py_XSETREF(attribute->type, (PyTypeObject *)Py_NewRef(type));
    return 1;
}

int set_attribute(PyObject *object, Attribute *attribute, PyObject *value) {
    if (object == NULL || value == NULL || (Py_TYPE(object) != attribute->type && !find_attribute(Py_TYPE(object), attribute))) {
        Py_XDECREF(value);
        return 0;
    }
    if (attribute->slot) {
        Py_XSETREF(FIELD(object, attribute->slot), value);
        return 1;
    }
    int is_set = PyObject_SetAttr(object, attribute->name, value) == 0;
    Py_DECREF(value);
    return is_set;
}

int increment_attribute(PyObject *object, Attribute *attribute, int64_t by) {
    PyObject *before = borrow_attribute(object, attribute);
    return before != NULL && set_attribute(object, attribute, PyLong_FromLongLong(PyLong_AsLongLong(before) + by));
}

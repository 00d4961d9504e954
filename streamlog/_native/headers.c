/* Decode the headers column of a columnar batch (`format/batch_columnar.py`).

   Adjacent records usually have the same header names, and often the same values. Each record therefore shares
   the objects that are equal to those of the record before it. */
#include "speedups.h"

static const char copy_prefix[] = "__streamlog.resent."; /* batch_columnar.COPY_PREFIX */

typedef struct {
    const unsigned char *name, *value;
    size_t name_size, value_size;
} Header;

static inline int take_string(Reader *in, const unsigned char **found, size_t *size) {
    if (!left(in)) return 0;
    unsigned char head = *in->at;
    size_t width = head >= 0xd9 && head <= 0xdb ? (size_t)1 << (head - 0xd9) : 0;
    if ((!width && (head & 0xe0) != 0xa0) || left(in) < 1 + width) return 0;
    *size = width ? (size_t)big_endian(in->at + 1, (int)width) : head & 31;
    *found = in->at + 1 + width;
    if ((size_t)(in->end - *found) < *size) return 0;
    in->at = *found + *size;
    return 1;
}

static inline int take_header(Reader *in, Header *header) {
    Py_ssize_t length;
    return take_array(in, &length) && length == 2 && take_string(in, &header->name, &header->name_size)
           && take_bytes(in, &header->value, &header->value_size);
}

int find_header_lists(Reader *in, Py_ssize_t count, EncodedHeaders *found) {
    if (!take_array(in, &found->count) || (found->count != 1 && found->count != count)) return 0;
    found->lists = *in;
    for (Py_ssize_t index = 0; index < found->count; index++) {
        Py_ssize_t length;
        Header header;
        if (!take_array(in, &length)) return 0;
        while (length--) {
            if (!take_header(in, &header)) return 0;
            if (header.name_size >= sizeof copy_prefix - 1 && !memcmp(header.name, copy_prefix, sizeof copy_prefix - 1)) found->has_copies = 1;
        }
    }
    return 1;
}

static int has_name(PyObject *pair, const Header *header) {
    PyObject *name = PyTuple_GET_ITEM(pair, 0);
    return PyUnicode_IS_ASCII(name) && (size_t)PyUnicode_GET_LENGTH(name) == header->name_size
           && !memcmp(PyUnicode_DATA(name), header->name, header->name_size);
}

static int has_value(PyObject *pair, const Header *header) {
    PyObject *value = PyTuple_GET_ITEM(pair, 1);
    if (value == Py_None || header->value == NULL) return value == Py_None && header->value == NULL;
    return (size_t)PyBytes_GET_SIZE(value) == header->value_size && !memcmp(PyBytes_AS_STRING(value), header->value, header->value_size);
}

/* Return a header as a tuple. `similar` is the previous record's header at the same position, or NULL. */
static PyObject *pair_of(const Header *header, PyObject *similar) {
    int is_same_name = similar != NULL && has_name(similar, header);
    if (is_same_name && has_value(similar, header)) return Py_NewRef(similar);
    PyObject *name = is_same_name ? Py_NewRef(PyTuple_GET_ITEM(similar, 0))
                                  : PyUnicode_DecodeUTF8((const char *)header->name, (Py_ssize_t)header->name_size, NULL);
    if (name == NULL) {
        if (PyErr_ExceptionMatches(PyExc_UnicodeDecodeError)) PyErr_Clear(); /* Python reports the invalid batch */
        return NULL;
    }
    PyObject *value = bytes_or_none(header->value, header->value_size);
    PyObject *pair = value == NULL ? NULL : PyTuple_Pack(2, name, value);
    Py_DECREF(name);
    Py_XDECREF(value);
    if (pair != NULL) PyObject_GC_UnTrack(pair); /* it cannot be part of a cycle */
    return pair;
}

PyObject *take_header_list(Reader *in, PyObject *previous) {
    Py_ssize_t length;
    if (!take_array(in, &length)) return NULL;
    if (!length) return Py_NewRef(no_headers);
    PyObject *headers = PyTuple_New(length);
    if (headers == NULL) return NULL;
    PyObject_GC_UnTrack(headers);
    int is_repeated = length == PyTuple_GET_SIZE(previous);
    for (Py_ssize_t index = 0; index < length; index++) {
        Header header;
        PyObject *similar = index < PyTuple_GET_SIZE(previous) ? PyTuple_GET_ITEM(previous, index) : NULL;
        PyObject *pair = take_header(in, &header) ? pair_of(&header, similar) : NULL;
        if (pair == NULL) {
            Py_DECREF(headers);
            return NULL;
        }
        PyTuple_SET_ITEM(headers, index, pair);
        is_repeated &= pair == similar;
    }
    if (is_repeated) Py_SETREF(headers, Py_NewRef(previous));
    return headers;
}

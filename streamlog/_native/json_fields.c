/* Decode some fields of JSON objects directly into columns: sql/formats/value_formats.py and typed_json.py.

   msgspec is the reference. This scanner accepts only JSON that msgspec accepts with the same result, and lists the
   other records for the caller to decode. It creates constants, short numbers and unescaped strings itself, and
   passes the text of any other requested value to msgspec.

   Every scanning function takes a position and returns the position after what it has read, or NULL to reject
   the record. A bytes object ends with a NUL, which no token contains, so only reading several bytes at a time
   needs `limit`, the position of that NUL. */
#include "speedups.h"

#include <float.h>
#ifdef __SSE2__
#include <emmintrin.h>
#endif

enum {
    DEPTH_MAX = 32,
    NUMBER_BYTES_MAX = 40,  /* With at most two digits in the exponent, such a number cannot overflow a double. */
    INTEGER_DIGITS_MAX = 18,
    EXACT_DIGITS_MAX = 15,  /* These digits and their power of ten are exact doubles, so one division rounds correctly. */
    SHARED_BYTES_MAX = 32,
    SHARED_SLOTS_MAX = 4096,
    REJECTED_MIN = 16,
    PREFETCH_RECORDS = 4,
    KEY_WORDS = 3,
    KEYS_MAX = 32,
};

typedef const unsigned char *Position;

typedef struct {
    const char *name;
    Py_ssize_t size;
    PyObject *column; /* borrowed */
    char kind;        /* the declared type, as in `typed_fields`, or 0 */
    Py_ssize_t found; /* the number of rows from the start that have had the field */
    PyObject *timestamp; /* the last timestamp, which rows with equal times share */
    int64_t microseconds;
} Field;

/* The text from the opening quote of a name to its value, as the previous record had it. */
typedef struct {
    uint64_t words[KEY_WORDS], masks[KEY_WORDS];
    Py_ssize_t size; /* 0 if there is none */
    Field *field;    /* NULL if the name is not requested */
} Key;

typedef struct {
    Field *fields;
    Py_ssize_t field_count;
    PyObject *decode;
    /* Recent short strings, by hash. Rows with equal strings share one object, which saves allocating it here and
       hashing and comparing it in GROUP BY and joins. */
    PyObject **shared;
    size_t slots; /* a power of two */
    Key keys[KEYS_MAX]; /* by position in the object. Records tend to have the same names in the same order. */
} Decoder;

/* ---------------------------------------------------------------- scanning */

static inline int is_digit(unsigned char byte) { return byte >= '0' && byte <= '9'; }

static inline Position skip_space(Position at) {
    while (*at <= ' ' && (*at == ' ' || *at == '\n' || *at == '\r' || *at == '\t')) at++;
    return at;
}

static inline Position skip_digits(Position at) {
    if (!is_digit(*at)) return NULL;
    while (is_digit(*at)) at++;
    return at;
}

#define SIXTEEN(value) value, value, value, value, value, value, value, value, value, value, value, value, value, value, value, value
/* The ASCII characters that represent themselves in a string: all except controls, the quote and the backslash. */
static const unsigned char is_literal[256] = {
    SIXTEEN(0), SIXTEEN(0), 1, 1, 0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, SIXTEEN(1),
    SIXTEEN(1), 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 0, 1, 1, 1, SIXTEEN(1), SIXTEEN(1),
};

#ifndef __SSE2__
/* Return whether eight bytes are all literal. A subtraction sets the high bit of a byte that was too small. */
static inline int are_literal(Position at) {
    const uint64_t ones = 0x0101010101010101u;
    uint64_t word;
    memcpy(&word, at, sizeof word);
    return !((word | (word - ones * ' ') | ((word ^ ones * '"') - ones) | ((word ^ ones * '\\') - ones)) & ones * 0x80);
}
#endif

static inline Position skip_literals(Position at, Position limit) {
#ifdef __SSE2__
    for (; limit - at >= 16; at += 16) {
        const __m128i bytes = _mm_loadu_si128((const __m128i *)at);
        const __m128i special = _mm_or_si128(_mm_cmpeq_epi8(bytes, _mm_set1_epi8('"')), _mm_cmpeq_epi8(bytes, _mm_set1_epi8('\\')));
        /* The comparison is signed, so it also finds the bytes that are not ASCII. */
        const int others = _mm_movemask_epi8(_mm_or_si128(special, _mm_cmplt_epi8(bytes, _mm_set1_epi8(' '))));
        if (others) return at + __builtin_ctz((unsigned)others);
    }
#else
    for (int count = 0; count < 16; count++, at++)
        if (!is_literal[*at]) return at;
    while (limit - at >= 16 && (are_literal(at) & are_literal(at + 8))) at += 16;
#endif
    while (is_literal[*at]) at++;
    return at;
}

/* Return the UTF-16 code unit of a \u escape, or -1 if there is no such escape at this position. */
static long code_unit(Position at) {
    if (at[0] != '\\' || at[1] != 'u') return -1;
    long unit = 0;
    for (int index = 2; index < 6; index++) {
        int lower = at[index] | 0x20;
        if (is_digit(at[index])) unit = unit * 16 + (at[index] - '0');
        else if (lower >= 'a' && lower <= 'f') unit = unit * 16 + (lower - 'a' + 10);
        else return -1;
    }
    return unit;
}

static Position skip_escape(Position at) {
    if (at[1] && strchr("\"\\/bfnrt", at[1]) != NULL) return at + 2;
    long unit = code_unit(at);
    if (unit < 0xd800 || unit > 0xdfff) return unit < 0 ? NULL : at + 6;
    long low = unit < 0xdc00 ? code_unit(at + 6) : -1;
    return low >= 0xdc00 && low <= 0xdfff ? at + 12 : NULL;
}

/* Skip one multi-byte UTF-8 character. Overlong forms and surrogates are invalid. */
static Position skip_character(Position at) {
    if (*at < 0xc2 || *at > 0xf4) return NULL;
    int size = *at < 0xe0 ? 2 : *at < 0xf0 ? 3 : 4;
    int low = *at == 0xe0 ? 0xa0 : *at == 0xf0 ? 0x90 : 0x80, high = *at == 0xed ? 0x9f : *at == 0xf4 ? 0x8f : 0xbf;
    for (int index = 1; index < size; index++, low = 0x80, high = 0xbf)
        if (at[index] < low || at[index] > high) return NULL;
    return at + size;
}

/* Skip the rest of a string, including its closing quote. */
static inline Position skip_string(Position at, Position limit, int *has_escape) {
    while (*(at = skip_literals(at, limit)) != '"') {
        *has_escape |= *at == '\\';
        if ((at = *at == '\\' ? skip_escape(at) : skip_character(at)) == NULL) return NULL;
    }
    return at + 1;
}

static inline Position skip_number(Position start) {
    Position at = start + (*start == '-');
    at = *at == '0' ? at + 1 : skip_digits(at);
    if (at != NULL && *at == '.') at = skip_digits(at + 1);
    if (at != NULL && (*at == 'e' || *at == 'E')) {
        Position exponent = at + 1 + (at[1] == '+' || at[1] == '-');
        if ((at = skip_digits(exponent)) != NULL && at - exponent > 2) return NULL;
    }
    return at != NULL && at - start <= NUMBER_BYTES_MAX ? at : NULL;
}

static inline Position skip_word(Position at, const char *word) {
    while (*word)
        if (*at++ != (unsigned char)*word++) return NULL;
    return at;
}

static inline Position skip_colon(Position at) {
    at = skip_space(at);
    return *at == ':' ? skip_space(at + 1) : NULL;
}

static Position skip_nested(Position at, Position limit, int depth);

static inline __attribute__((always_inline)) Position skip_value(Position at, Position limit, int depth) {
    int has_escape = 0;
    switch (*at) {
    case '"': return skip_string(at + 1, limit, &has_escape);
    case 't': return skip_word(at, "true");
    case 'f': return skip_word(at, "false");
    case 'n': return skip_word(at, "null");
    case '[':
    case '{': return depth < DEPTH_MAX ? skip_nested(at, limit, depth + 1) : NULL;
    default: return skip_number(at);
    }
}

/* Skip an array or object. */
static Position skip_nested(Position at, Position limit, int depth) {
    const unsigned char close = *at == '[' ? ']' : '}';
    if (*(at = skip_space(at + 1)) == close) return at + 1;
    for (;; at = skip_space(at + 1)) {
        if (close == '}' && (*at != '"' || (at = skip_value(at, limit, depth)) == NULL || (at = skip_colon(at)) == NULL)) return NULL;
        if ((at = skip_value(at, limit, depth)) == NULL) return NULL;
        if (*(at = skip_space(at)) != ',') return *at == close ? at + 1 : NULL;
    }
}

/* ---------------------------------------------------------------- values */

static inline PyObject *ascii_string(Decoder *decoder, Position start, Py_ssize_t size) {
    PyObject **slot = NULL;
    if (size <= SHARED_BYTES_MAX) {
        uint32_t hash = 0;
        for (Py_ssize_t index = 0; index < size; index++) hash = hash * 31 + start[index];
        slot = &decoder->shared[(hash * 0x9e3779b1u >> 20) & (decoder->slots - 1)];
        if (*slot != NULL && PyUnicode_GET_LENGTH(*slot) == size && !memcmp(PyUnicode_1BYTE_DATA(*slot), start, (size_t)size))
            return Py_NewRef(*slot);
    }
    PyObject *string = PyUnicode_New(size, 127);
    if (string == NULL) return NULL;
    memcpy(PyUnicode_1BYTE_DATA(string), start, (size_t)size);
    if (slot != NULL && *slot == NULL) *slot = Py_NewRef(string);
    return string;
}

/* Convert a valid number. Returns NULL without an error if it has an exponent or too many digits. */
static inline PyObject *short_number(Position at, Position end) {
    static const double powers[] = {1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14};
    const int is_negative = *at == '-';
    at += is_negative;
    const Py_ssize_t size = end - at;
    if (size > INTEGER_DIGITS_MAX) return NULL;
    int64_t digits = 0;
    while (at < end && is_digit(*at)) digits = digits * 10 + (*at++ - '0');
    if (at == end) return PyLong_FromLongLong(is_negative ? -digits : digits);
    if (*at++ != '.' || size - 1 > EXACT_DIGITS_MAX || FLT_EVAL_METHOD != 0) return NULL;
    const double power = powers[end - at];
    while (is_digit(*at)) digits = digits * 10 + (*at++ - '0');
    return at == end ? PyFloat_FromDouble((double)digits / (is_negative ? -power : power)) : NULL;
}

/* Read a value into `*value`. An error may be set if NULL is returned. */
static inline Position read_value(Decoder *decoder, Position start, Position limit, PyObject **value) {
    Position end;
    *value = NULL;
    if (*start == '"') {
        Position rest = skip_literals(start + 1, limit);
        int has_escape = 0;
        if ((end = skip_string(rest, limit, &has_escape)) == NULL) return NULL;
        if (*rest == '"') *value = ascii_string(decoder, start + 1, rest - start - 1);
        else if (!has_escape) *value = PyUnicode_DecodeUTF8((const char *)start + 1, end - start - 2, NULL);
    } else {
        if ((end = skip_value(start, limit, 0)) == NULL) return NULL;
        if (*start == '-' || is_digit(*start)) *value = short_number(start, end);
        else if (*start != '[' && *start != '{') *value = Py_NewRef(*start == 'n' ? Py_None : *start == 't' ? Py_True : Py_False);
    }
    if (*value == NULL && !PyErr_Occurred()) {
        PyObject *text = PyBytes_FromStringAndSize((const char *)start, end - start);
        *value = text == NULL ? NULL : PyObject_CallOneArg(decoder->decode, text);
        Py_XDECREF(text);
    }
    return *value == NULL ? NULL : end;
}

static inline PyObject *shared_timestamp(Field *field, int64_t microseconds) {
    if (microseconds < 0) return NULL;
    if (field->timestamp == NULL || field->microseconds != microseconds) {
        Py_XSETREF(field->timestamp, new_timestamp(microseconds, 0));
        field->microseconds = microseconds;
    }
    return Py_XNewRef(field->timestamp);
}

/* Read a value like `read_value`, and convert it to the type of its field. Any other value rejects the record. */
static inline Position read_typed(Decoder *decoder, Field *field, Position start, Position limit, PyObject **value) {
    Position end;
    if (field->kind == 't' && *start == '"') {
        end = skip_literals(start + 1, limit);
        const int64_t microseconds = *end++ == '"' ? parse_timestamp(start + 1, end - start - 2) : -1;
        const int is_marked = microseconds >= 0 && end[-2] == 'Z';
        *value = is_marked ? new_timestamp(microseconds, 1) : shared_timestamp(field, microseconds);
        return *value == NULL ? NULL : end;
    }
    if ((field->kind == 'i' || field->kind == 't') && *start > '0' && *start <= '9') {
        int64_t number = 0;
        for (end = start; is_digit(*end) && end - start < INTEGER_DIGITS_MAX; end++) number = number * 10 + (*end - '0');
        if (*end == ',' || *end == '}') {
            *value = field->kind == 'i' ? PyLong_FromLongLong(number) : shared_timestamp(field, microseconds_of_ms(number));
            return *value == NULL ? NULL : end;
        }
    }
    if (field->kind == 'n' && *start != 'n') {
        const int is_quoted = *start == '"';
        if ((end = skip_number(start += is_quoted)) == NULL || (is_quoted && *end != '"')) return NULL;
        return (*value = ascii_string(decoder, start, end - start)) == NULL ? NULL : end + is_quoted;
    }
    if ((end = read_value(decoder, start, limit, value)) == NULL || !field->kind || *value == Py_None) return end;
    PyTypeObject *type = Py_TYPE(*value);
    const char kind = type == &PyLong_Type ? 'i' : type == &PyUnicode_Type ? 's' : type == &PyFloat_Type ? 'd' : type == &PyBool_Type ? 'b' : 0;
    if (kind == field->kind) return end;
    if (kind == 'i' && field->kind == 'd') Py_SETREF(*value, PyNumber_Float(*value));
    else if (kind == 'i' && field->kind == 't') Py_SETREF(*value, shared_timestamp(field, timestamp_of_ms(*value)));
    else Py_CLEAR(*value);
    return *value == NULL ? NULL : end;
}

/* ---------------------------------------------------------------- records */

/* Find a field by name. The search begins at `*next`, because records tend to have their fields in one order. */
static inline Field *find_field(Decoder *decoder, Position name, Py_ssize_t size, Py_ssize_t *next) {
    for (Py_ssize_t tried = 0, index = *next; tried < decoder->field_count; tried++) {
        Field *field = &decoder->fields[index];
        if (++index == decoder->field_count) index = 0;
        if (field->size == size && (!size || (unsigned char)field->name[0] == name[0]) && !memcmp(field->name, name, (size_t)size)) {
            *next = index;
            return field;
        }
    }
    return NULL;
}

static inline int has_key(Position at, Position limit, const Key *key) {
    if (!key->size || limit - at < (Py_ssize_t)sizeof key->words) return 0;
    uint64_t words[KEY_WORDS], difference = 0;
    memcpy(words, at, sizeof words);
    for (int index = 0; index < KEY_WORDS; index++) difference |= (words[index] ^ key->words[index]) & key->masks[index];
    return !difference;
}

/* Read a name and its colon into `key`. */
static Position read_key(Decoder *decoder, Position start, Position limit, Key *key, Py_ssize_t *next) {
    int has_escape = 0;
    Position at = *start == '"' ? skip_string(start + 1, limit, &has_escape) : NULL;
    *key = (Key){.size = 0};
    if (at == NULL || has_escape) return NULL;
    key->field = find_field(decoder, start + 1, at - start - 2, next);
    if ((at = skip_colon(at)) != NULL && at - start <= (Py_ssize_t)sizeof key->words) {
        key->size = at - start;
        memcpy(key->words, start, (size_t)key->size);
        memset(key->masks, 0xff, (size_t)key->size);
    }
    return at;
}

/* Store the fields of a record in the columns. Returns whether the record was accepted. */
static int read_record(Decoder *decoder, PyObject *record, Py_ssize_t row) {
    if (!PyBytes_CheckExact(record)) return record == Py_None;
    Position at = (Position)PyBytes_AS_STRING(record), limit = at + PyBytes_GET_SIZE(record);
    if (*(at = skip_space(at)) != '{') return 0;
    at = skip_space(at + 1);
    Py_ssize_t next = 0;
    for (size_t position = 0, has_more = *at != '}'; has_more; position++) {
        Key *key = &decoder->keys[position % KEYS_MAX];
        if (has_key(at, limit, key)) at = skip_space(at + key->size);
        else if ((at = read_key(decoder, at, limit, key, &next)) == NULL) return 0;
        Field *field = key->field;
        PyObject *value = NULL;
        if ((at = field == NULL ? skip_value(at, limit, 0) : read_typed(decoder, field, at, limit, &value)) == NULL) return 0;
        if (field != NULL) {
            Py_SETREF(((PyListObject *)field->column)->ob_item[row], value);
            field->found = row + 1;
        }
        if ((has_more = *(at = skip_space(at)) == ',')) at = skip_space(at + 1);
    }
    return *at == '}' && skip_space(at + 1) == limit;
}

/* Create a column of `count` Nones for each name. */
static PyObject *new_columns(Field *fields, PyObject *names, Py_ssize_t count) {
    PyObject *columns = PyList_New(0);
    for (Py_ssize_t index = 0; columns != NULL && index < PyTuple_GET_SIZE(names); index++) {
        Field *field = &fields[index];
        field->name = PyUnicode_AsUTF8AndSize(PyTuple_GET_ITEM(names, index), &field->size);
        field->column = field->name == NULL ? NULL : PyList_New(count);
        for (Py_ssize_t row = 0; field->column != NULL && row < count; row++) PyList_SET_ITEM(field->column, row, Py_NewRef(Py_None));
        if (field->column == NULL || PyList_Append(columns, field->column) < 0) Py_CLEAR(columns);
        Py_XDECREF(field->column);
    }
    return columns;
}

/* Read all records, and return the indexes of the rejected ones. Returns NULL without an error if there are so
   many that scanning them first is a waste. */
static PyObject *read_records(Decoder *decoder, PyObject *records, Py_ssize_t count) {
    PyObject *rejected = PyList_New(0);
    for (Py_ssize_t row = 0; rejected != NULL && row < count; row++) {
        /* The call of `decode` can run Python code, which could shorten the list. */
        PyObject *record = Py_NewRef(row < PyList_GET_SIZE(records) ? PyList_GET_ITEM(records, row) : Py_None);
        int is_accepted = read_record(decoder, record, row);
        Py_DECREF(record);
        if (is_accepted) continue;
        if (PyErr_Occurred() && PyErr_ExceptionMatches(PyExc_Exception)) PyErr_Clear(); /* The caller decodes it again. */
        PyObject *index = PyErr_Occurred() || PyList_GET_SIZE(rejected) > REJECTED_MIN + row / 2 ? NULL : PyLong_FromSsize_t(row);
        if (index == NULL || PyList_Append(rejected, index) < 0) Py_CLEAR(rejected);
        Py_XDECREF(index);
    }
    return rejected;
}

/* Start loading a record into the CPU cache. The records of a large batch have left it since they were read. */
static inline void prefetch(const PyObject *record) {
    for (uintptr_t offset = 64; offset <= 256; offset += 64) __builtin_prefetch((const void *)((uintptr_t)record + offset));
}

/* Read records that have all fields, or are None. Returns NULL without an error at the first other one. */
static PyObject *read_complete_records(Decoder *decoder, PyObject *records, Py_ssize_t count) {
    for (Py_ssize_t row = 0; row < count; row++) {
        if (row + PREFETCH_RECORDS < PyList_GET_SIZE(records)) prefetch(PyList_GET_ITEM(records, row + PREFETCH_RECORDS));
        PyObject *record = Py_NewRef(row < PyList_GET_SIZE(records) ? PyList_GET_ITEM(records, row) : Py_None);
        int is_accepted = read_record(decoder, record, row);
        for (Py_ssize_t index = 0; record != Py_None && index < decoder->field_count; index++) is_accepted &= decoder->fields[index].found > row;
        Py_DECREF(record);
        if (is_accepted) continue;
        if (PyErr_Occurred() && PyErr_ExceptionMatches(PyExc_Exception)) PyErr_Clear();
        return NULL;
    }
    Py_RETURN_TRUE;
}

/* Implement `typed_fields` if there are `kinds`, and otherwise `json_fields`. */
static PyObject *decode_records(PyObject *records, PyObject *names, const char *kinds, PyObject *decode) {
    const Py_ssize_t count = PyList_GET_SIZE(records);
    Decoder decoder = {.field_count = PyTuple_GET_SIZE(names), .decode = decode, .slots = 1};
    while (decoder.slots < SHARED_SLOTS_MAX && decoder.slots < 2 * (size_t)count) decoder.slots *= 2;
    decoder.fields = PyMem_Calloc((size_t)decoder.field_count, sizeof(Field));
    decoder.shared = PyMem_Calloc(decoder.slots, sizeof(PyObject *));
    PyObject *columns = decoder.fields && decoder.shared ? new_columns(decoder.fields, names, count) : PyErr_NoMemory();
    for (Py_ssize_t index = 0; columns != NULL && kinds != NULL && index < decoder.field_count; index++) {
        decoder.fields[index].kind = kinds[index];
    }
    PyObject *outcome = columns == NULL ? NULL : (kinds == NULL ? read_records : read_complete_records)(&decoder, records, count);
    for (size_t slot = 0; decoder.shared != NULL && slot < decoder.slots; slot++) Py_XDECREF(decoder.shared[slot]);
    for (Py_ssize_t index = 0; decoder.fields != NULL && index < decoder.field_count; index++) Py_XDECREF(decoder.fields[index].timestamp);
    PyMem_Free(decoder.shared);
    PyMem_Free(decoder.fields);
    if (outcome != NULL && kinds == NULL) return Py_BuildValue("NN", columns, outcome);
    if (outcome != NULL) {
        Py_DECREF(outcome);
        return columns;
    }
    Py_XDECREF(columns);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

PyDoc_STRVAR(json_fields_doc,
             "json_fields(values, names, decode) -> tuple[list[list], list[int]] | None\n\n"
             "Return a column for each of the distinct names, and the indexes of the values that the caller must decode.");

static PyObject *json_fields(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 3) return PyErr_Format(PyExc_TypeError, "json_fields() takes 3 arguments");
    RETURN_NONE_UNLESS(PyList_CheckExact(args[0]) && PyTuple_CheckExact(args[1]));
    return decode_records(args[0], args[1], NULL, args[2]);
}

PyDoc_STRVAR(typed_fields_doc,
             "typed_fields(values, names, kinds, decode) -> list[list] | None\n\n"
             "Return a column for each name, if all values have all the fields. `kinds` has a byte for the type of each:\n"
             "s for strings, i for integers, d for doubles, b for booleans, t for timestamps,\n"
             "which get fold=1 if they have a zone, and n for the digits of a number, which may be quoted.");

static PyObject *typed_fields(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 4) return PyErr_Format(PyExc_TypeError, "typed_fields() takes 4 arguments");
    RETURN_NONE_UNLESS(PyList_CheckExact(args[0]) && PyTuple_CheckExact(args[1]) && PyBytes_CheckExact(args[2]));
    RETURN_NONE_UNLESS(PyBytes_GET_SIZE(args[2]) == PyTuple_GET_SIZE(args[1]));
    return prepare_timestamps() < 0 ? NULL : decode_records(args[0], args[1], PyBytes_AS_STRING(args[2]), args[3]);
}

PyMethodDef json_functions[] = {
    {"json_fields", (PyCFunction)(void (*)(void))json_fields, METH_FASTCALL, json_fields_doc},
    {"typed_fields", (PyCFunction)(void (*)(void))typed_fields, METH_FASTCALL, typed_fields_doc},
    {NULL, NULL, 0, NULL},
};

/* Shared declarations of the C extension: integer encoding, columns, checksums and object layouts. */
#pragma once
#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdint.h>
#include <string.h>

#pragma GCC visibility push(hidden)

enum { CONSTANT_RECORDS_MAX = 1 << 20 }; /* batch_columnar.py */

extern PyMethodDef column_functions[]; /* columns.c */
extern PyMethodDef json_functions[]; /* json_fields.c */
extern PyMethodDef vector_functions[]; /* vectors.c */
extern PyMethodDef group_functions[]; /* groups.c */
extern PyMethodDef stateful_functions[]; /* stateful.c */
extern PyMethodDef copy_functions[]; /* copies.c */
extern PyMethodDef client_functions[]; /* client.c */
int prepare_client(void);
extern PyMethodDef list_functions[]; /* lists.c */
int prepare_lists(void);
extern PyMethodDef record_functions[]; /* records.c */
extern PyMethodDef reading_functions[]; /* reading.c */
int prepare_reading(void);
extern PyMethodDef consuming_functions[]; /* consuming.c */
int prepare_consuming(void);
extern PyMethodDef sending_functions[]; /* sending.c */
int prepare_sending(void);
extern PyMethodDef writing_functions[]; /* writing.c */
int prepare_writing(void);
extern PyMethodDef journal_functions[]; /* journal.c */
extern PyMethodDef syncing_functions[]; /* syncing.c */

/* batch_header.py */
enum { HEADER_BYTES = 61, CRC_START = 21, LENGTH_END = 12, MAGIC_COLUMNAR = 0x53, LOG_APPEND_TIME = 0x08, TRANSACTIONAL = 0x10 };

/* Encode the part of a columnar batch that the CRC covers, leaving `reserved` unused bytes in front of it.
   `values` is a list, `keys` a list or None, and `timestamps` a list or one value for all records. `producer`
   holds the attributes, producer ID, epoch and base sequence. Returns NULL without an error to fall back to
   Python. */
PyObject *encode_batch(PyObject *keys, PyObject *values, PyObject *timestamps, const int64_t producer[4], size_t reserved,
                       int64_t *newest_ms);

/* Three lists of equal length. */
typedef struct {
    PyObject *keys, *values, *timestamps;
} Columns;

/* The result of writing a batch. */
typedef struct {
    PyObject *produced; /* a tuple with one Produced */
    Py_ssize_t size;
    int64_t took_us;
    int has_more; /* the broker's inbox or outbox has received work meanwhile */
} Written;

/* ---------------------------------------------------------------- Python objects */

/* Call a method and discard its result. Returns whether it succeeded. */
static inline int call_method(PyObject *object, PyObject *name, PyObject *first, PyObject *second) {
    PyObject *args[] = {object, first, second};
    PyObject *result = object == NULL ? NULL : PyObject_VectorcallMethod(name, args, 1 + (first != NULL) + (second != NULL), NULL);
    Py_XDECREF(result);
    return result != NULL;
}

/* Try to acquire a lock without blocking. Returns whether it was acquired. */
int try_acquire(PyObject *lock);
void release_lock(PyObject *lock);

/* Return whether `writer` is usable, and this thread has no other threads to share a sync with. */
int writes_alone(PyObject *writer);

/* Write a batch on the fast path (`writing.c`). Returns whether it is committed, and never sets an
   error. The caller reads `wall_ms` before taking any lock, because a patched clock runs Python code. */
int write_batch(PyObject *writer, PyObject *topic, PyObject *partition, const Columns *columns, int64_t wall_ms, Written *written);

/* The journal (`journal.c`). `is_sole_writer` returns whether this thread should commit without waiting for
   others. If `begin_journaling` returns 1, it holds the journal's lock until `end_journaling`, and the entry
   for a batch of `size` bytes can be written. `changes` are two keys, each followed by its value. */
int is_sole_writer(PyObject *journal);
int begin_journaling(PyObject *journal, PyObject *store, Py_ssize_t size);
int write_entry(PyObject *journal, PyObject *store, PyObject *const changes[4]);
void end_journaling(PyObject *journal, int is_committed);

#define RETURN_NONE_UNLESS(condition) \
    do {                          \
        if (!(condition)) Py_RETURN_NONE; \
    } while (0)

/* ---------------------------------------------------------------- time */

/* The extension has no clock of its own. It calls the cluster's clock, which a test library may have replaced
   with Python code. */

/* Return a new reference to the wall time in milliseconds, read from the clock of a TopicBuffer. May run
   Python code. */
PyObject *now_ms(PyObject *buffer);

/* Convert a wall time to the `wall_ms` argument of the write functions. A time that overflows becomes
   INT64_MIN, which makes every batch fall back to Python. */
static inline int64_t wall_ms_of(PyObject *time) {
    int overflow;
    int64_t ms = PyLong_AsLongLongAndOverflow(time, &overflow);
    return overflow ? INT64_MIN : ms;
}

/* ---------------------------------------------------------------- binary integers */

static inline unsigned char *put_big_endian(unsigned char *to, uint64_t number, int bytes) {
    for (int shift = 8 * (bytes - 1); shift >= 0; shift -= 8) *to++ = (unsigned char)(number >> shift);
    return to;
}

static inline uint64_t big_endian(const unsigned char *from, int bytes) {
    uint64_t number = 0;
    while (bytes--) number = number << 8 | *from++;
    return number;
}

/* The unread part of a body. Each `take_` function advances `at` and returns whether it found a valid
   item. */
typedef struct {
    const unsigned char *at, *end;
} Reader;

static inline size_t left(const Reader *in) { return (size_t)(in->end - in->at); }

/* ---------------------------------------------------------------- msgpack: batch_columnar.py */

static inline int take_array(Reader *in, Py_ssize_t *count) {
    if (!left(in)) return 0;
    unsigned char head = *in->at;
    int width = head == 0xdc ? 2 : head == 0xdd ? 4 : 0;
    if (!width && (head & 0xf0) != 0x90) return 0;
    if (left(in) < 1 + (size_t)width) return 0;
    *count = width ? (Py_ssize_t)big_endian(in->at + 1, width) : head & 15;
    in->at += 1 + width;
    return 1;
}

static inline int take_int(Reader *in, int64_t *number) {
    if (!left(in)) return 0;
    unsigned char head = *in->at;
    if (head < 0x80 || head >= 0xe0) {
        *number = (int8_t)head;
        in->at++;
        return 1;
    }
    if (head < 0xcc || head > 0xd3) return 0;
    int width = 1 << (head & 3);
    if (left(in) < 1 + (size_t)width) return 0;
    uint64_t found = big_endian(in->at + 1, width);
    if (head >= 0xd0) /* signed: extend the sign bit */
        *number = (int64_t)(found << (64 - 8 * width)) >> (64 - 8 * width);
    else if (found > INT64_MAX)
        return 0;
    else
        *number = (int64_t)found;
    in->at += 1 + width;
    return 1;
}

/* Read a msgpack byte string. Sets `*found` to NULL for nil. */
static inline int take_bytes(Reader *in, const unsigned char **found, size_t *size) {
    if (left(in) > 1 && *in->at == 0xc4) { /* most are short */
        *size = in->at[1];
        *found = in->at + 2;
        if (left(in) < 2 + *size) return 0;
        in->at += 2 + *size;
        return 1;
    }
    if (!left(in)) return 0;
    unsigned char head = *in->at;
    if (head == 0xc0) {
        *found = NULL;
        *size = 0;
        in->at++;
        return 1;
    }
    if (head < 0xc4 || head > 0xc6) return 0;
    size_t width = (size_t)1 << (head - 0xc4);
    if (left(in) < 1 + width) return 0;
    *size = (size_t)big_endian(in->at + 1, (int)width);
    *found = in->at + 1 + width;
    if ((size_t)(in->end - *found) < *size) return 0;
    in->at = *found + *size;
    return 1;
}

static inline PyObject *bytes_or_none(const unsigned char *from, size_t size) {
    if (from == NULL) return Py_NewRef(Py_None);
    return PyBytes_FromStringAndSize((const char *)from, (Py_ssize_t)size);
}

static inline int is_bytes_or_none(PyObject *item) { return item == Py_None || PyBytes_CheckExact(item); }

extern PyObject *no_headers; /* () */

/* The position of the headers column (`headers.c`). */
typedef struct {
    Reader lists;
    Py_ssize_t count; /* the number of lists: 0, one for all records, or one for each */
    int has_copies;   /* whether a record is a resent dead letter */
} EncodedHeaders;

int find_header_lists(Reader *in, Py_ssize_t count, EncodedHeaders *found);
PyObject *take_header_list(Reader *in, PyObject *previous);

static inline int find_headers(Reader *in, Py_ssize_t count, EncodedHeaders *found) {
    *found = (EncodedHeaders){0};
    if (!left(in) || *in->at != 0xc0) return find_header_lists(in, count, found);
    in->at++;
    return 1;
}

/* Replace `*headers`, which owns the previous record's headers, with those of the record at `index`. Call this for
   each record in order. Returns 0 if a name is not UTF-8, or on error. */
static inline int next_headers(EncodedHeaders *column, Py_ssize_t index, PyObject **headers) {
    if (index && column->count <= 1) return 1;
    PyObject *found = column->count ? take_header_list(&column->lists, *headers) : Py_NewRef(no_headers);
    if (found != NULL) Py_SETREF(*headers, found);
    return found != NULL;
}

/* The positions of the columns in an encoded body. Each is an array, or one item for all records. */
typedef struct {
    Reader times, keys, values;
    int has_times, has_keys, has_values; /* whether the column is an array */
    int64_t time, first_offset;
    const unsigned char *key, *value;
    size_t key_size, value_size;
    EncodedHeaders headers;
} Encoded;

static inline int find_bytes(Reader *in, Py_ssize_t count, Reader *items, int *is_list, const unsigned char **one, size_t *size) {
    Py_ssize_t length;
    *is_list = take_array(in, &length);
    if (!*is_list) return take_bytes(in, one, size);
    if (length != count) return 0;
    *items = *in;
    while (length--)
        if (!take_bytes(in, one, size)) return 0;
    return 1;
}

static inline int find_columns(Reader in, Py_ssize_t count, Encoded *found) {
    Py_ssize_t length;
    int64_t ignored;
    *found = (Encoded){0};
    if (!take_array(&in, &length) || length != 5) return 0;
    found->has_times = take_array(&in, &length);
    if (found->has_times) {
        if (length != count) return 0;
        found->times = in;
        while (length--)
            if (!take_int(&in, &ignored)) return 0;
    } else if (!take_int(&in, &found->time)) {
        return 0;
    }
    if (!find_bytes(&in, count, &found->keys, &found->has_keys, &found->key, &found->key_size)) return 0;
    if (!find_bytes(&in, count, &found->values, &found->has_values, &found->value, &found->value_size)) return 0;
    if (!find_headers(&in, count, &found->headers)) return 0;
    return take_int(&in, &found->first_offset) && !left(&in)
           && (found->has_times || found->has_keys || found->has_values || count <= CONSTANT_RECORDS_MAX);
}

/* ---------------------------------------------------------------- checksums */

typedef uint32_t Crc[8][256]; /* [n]: the CRC of a byte followed by n zero bytes */
extern Crc key_crc, batch_crc; /* zlib's CRC-32, and CRC-32C */

static inline uint32_t checksum(Crc table, const unsigned char *at, size_t size) {
    uint32_t crc = UINT32_MAX;
    for (; size >= 8; at += 8, size -= 8) { /* slicing-by-8: the table lookups are independent */
        uint32_t next = 0;
        for (int index = 0; index < 8; index++)
            next ^= table[7 - index][(at[index] ^ (index < 4 ? crc >> 8 * index : 0)) & 255];
        crc = next;
    }
    while (size--) crc = crc >> 8 ^ table[0][(crc ^ *at++) & 255];
    return ~crc;
}

/* Return the CRC-32C that batches use, or -1 on error. Runs no Python code. */
int64_t crc32c(const unsigned char *at, size_t size);

static inline uint32_t hash_of(PyObject *key) {
    return checksum(key_crc, (const unsigned char *)PyBytes_AS_STRING(key), (size_t)PyBytes_GET_SIZE(key));
}

/* ---------------------------------------------------------------- cached index objects */

/* The same few thousand indexes are needed all the time, so their int objects are cached. */
enum { CACHED_INDEXES = 1 << 13 };
extern PyObject *cached_indexes[CACHED_INDEXES];

static inline PyObject *index_object(Py_ssize_t index) {
    if ((size_t)index >= CACHED_INDEXES) return PyLong_FromSsize_t(index);
    if (cached_indexes[index] == NULL) cached_indexes[index] = PyLong_FromSsize_t(index);
    return Py_XNewRef(cached_indexes[index]);
}

/* ---------------------------------------------------------------- input columns */

static inline int is_same(PyObject *one, PyObject *other) {
    if (one == other) return 1;
    if (one == Py_None || other == Py_None) return 0;
    Py_ssize_t size = PyBytes_GET_SIZE(one);
    return size == PyBytes_GET_SIZE(other) && !memcmp(PyBytes_AS_STRING(one), PyBytes_AS_STRING(other), (size_t)size);
}

/* A column of keys or values: a list, or one item for all records. */
typedef struct {
    PyObject *list; /* NULL if all records share `one` */
    PyObject *one;
    size_t bytes; /* total size, excluding length prefixes */
} Column;

static inline PyObject *item_of(const Column *column, Py_ssize_t index) {
    return column->list == NULL ? column->one : PyList_GET_ITEM(column->list, index);
}

static inline int64_t size_of(PyObject *bytes_or_none) { return bytes_or_none == Py_None ? 0 : PyBytes_GET_SIZE(bytes_or_none); }

/* Return whether `object` is a column of `count` items, each bytes or None, and describe it in `column`. If
   `may_collapse` is set, a list of equal items is reduced to one item. */
static inline int scan_column(PyObject *object, Py_ssize_t count, int may_collapse, Column *column) {
    *column = (Column){NULL, object, 0};
    if (!PyList_CheckExact(object)) {
        if (!is_bytes_or_none(object)) return 0;
        if (object != Py_None) column->bytes = (size_t)PyBytes_GET_SIZE(object);
        return column->bytes <= UINT32_MAX;
    }
    if (PyList_GET_SIZE(object) != count) return 0;
    PyObject *first = PyList_GET_ITEM(object, 0);
    int is_constant = may_collapse && is_bytes_or_none(first);
    uint64_t bytes = 0; /* 64 bits, because a repeated object can add up to more than a 32-bit size_t holds */
    for (Py_ssize_t index = 0; index < count; index++) {
        PyObject *item = PyList_GET_ITEM(object, index);
        if (item != Py_None) {
            if (!PyBytes_CheckExact(item) || (size_t)PyBytes_GET_SIZE(item) > UINT32_MAX) return 0;
            bytes += (size_t)PyBytes_GET_SIZE(item);
        }
        if (is_constant) is_constant = is_same(first, item);
    }
    if (bytes > PY_SSIZE_T_MAX / 4) return 0;
    if (is_constant) {
        column->one = first;
        column->bytes = first == Py_None ? 0 : (size_t)PyBytes_GET_SIZE(first);
    } else {
        column->list = object;
        column->bytes = (size_t)bytes;
    }
    return 1;
}

/* ---------------------------------------------------------------- slot offsets */

#define FIELD(object, offset) (*(PyObject **)((char *)(object) + (offset)))

/* Store `type` in `*known` if that is still NULL, and return whether `*known` is `type`.

   The extension is loaded once per process, but streamlog's modules can be imported again or reloaded. The
   fast paths handle only the classes of the first import. Instances of any later copy fall back to Python. */
static inline int is_first_class(PyTypeObject **known, PyObject *type) {
    if (*known == NULL) *known = (PyTypeObject *)Py_NewRef(type);
    return (PyObject *)*known == type;
}

/* Look up the offsets of a class's slots. Returns 0 with an error set if a name is not a slot. */
int find_slots(PyObject *type, const char *const *names, Py_ssize_t *offsets, int count);

/* ---------------------------------------------------------------- attributes: attributes.c */

/* A cached attribute lookup, normally used with one class: `static Attribute view = {"view"};`. */
typedef struct {
    const char *text;
    PyObject *name;
    PyTypeObject *type; /* the class of the most recently accessed object */
    Py_ssize_t slot;    /* the slot's offset in that class, or 0 to use a generic lookup */
} Attribute;

/* Look up the attribute's slot in a class and cache it. Returns 0 on error. */
int find_attribute(PyTypeObject *type, Attribute *attribute);

/* Return a new reference, or NULL on error. A NULL `object` propagates an earlier error. */
static inline PyObject *get_attribute(PyObject *object, Attribute *attribute) {
    if (object == NULL || (Py_TYPE(object) != attribute->type && !find_attribute(Py_TYPE(object), attribute))) return NULL;
    PyObject *found = attribute->slot ? FIELD(object, attribute->slot) : NULL;
    return found != NULL ? Py_NewRef(found) : PyObject_GetAttr(object, attribute->name);
}

/* Return a borrowed reference. The object must own the value, so this must not be a computed property. */
static inline PyObject *borrow_attribute(PyObject *object, Attribute *attribute) {
    PyObject *found = get_attribute(object, attribute);
    Py_XDECREF(found);
    return found;
}

/* Set an attribute, stealing the reference to `value`. Returns 0 on error. */
int set_attribute(PyObject *object, Attribute *attribute, PyObject *value);

/* Add `by` to an integer attribute. Returns 0 on error. */
int increment_attribute(PyObject *object, Attribute *attribute, int64_t by);

/* ---------------------------------------------------------------- frequently allocated objects */

/* The memory layout of two msgspec structs, with fields in alphabetical order. Both support garbage
   collection. Records created here hold only bytes, strings and integers, so they stay untracked, as msgspec
   would leave them. */
typedef struct {
    PyObject_HEAD
    PyObject *headers, *key, *offset, *partition, *timestamp, *topic, *value;
} Record;

typedef struct {
    PyObject_HEAD
    PyObject *batch, *headers, *index, *key, *timestamp, *value;
} Future;

#ifndef SPARE_MAX /* tests/support/sanitized.py shrinks the free lists to detect use after free */
#define SPARE_MAX 4096
#endif

/* The Python class of Record or Future, and its free list. The extension replaces the deallocator, because
   msgspec's deallocator looks up the fields on every call. */
typedef struct {
    PyTypeObject *type;
    size_t free_count;
    PyObject *free_list[SPARE_MAX + 1]; /* deallocated instances, kept for reuse */
} Struct;

extern Struct record_struct, future_struct;

/* Install `dealloc` for a class. Returns 0 with TypeError set if its layout is unexpected, or if another
   class was installed first. */
int install_dealloc(Struct *of, PyObject *type, const char *const *names, int count, destructor dealloc);
void dealloc_future(PyObject *future);

/* Producer functions shared between files, defined in `client.c` and `sending.c`. */
int take_futures(PyObject *futures, Py_ssize_t first, Columns *columns);
PyObject *open_batch(PyObject *producer, PyObject *buffer, Py_ssize_t partition, int64_t size);
int send_batch(PyObject *batch, int64_t wall_ms, int may_wait);

/* The classes of the first import, or NULL. `bind_producer_classes` sets them. */
extern PyTypeObject *batch_type, *accumulator_type, *buffer_type;

enum { RECORD_OVERHEAD_BYTES = 8 }; /* client/producing/outgoing.py */

/* The header fields needed to decode a batch's records. */
typedef struct {
    PyObject *topic, *partition;
    Py_ssize_t count;
    int64_t base_offset, last_offset_delta;
    int64_t timestamp; /* the base timestamp, or the log append time of all records */
    int has_append_time;
} Decoded;

/* Decode a columnar body with one record. Returns NULL for any other body, or on error. For `headers`, see
   `next_headers`. */
PyObject *single_record(Reader body, const Decoded *batch, PyObject **headers);

/* Append the records from `start_offset` onward to `*records`, which may be replaced by a new list. Returns 0
   if the body has offset gaps or is invalid, or on error. */
int add_columnar_records(PyObject **records, Reader body, const Decoded *batch, int64_t start_offset, PyObject **headers);

/* ---------------------------------------------------------------- reading a log: reading.c */

/* The progress of a read. */
typedef struct {
    Py_ssize_t records, batches; /* `records` is the length of the list */
    int64_t next_offset, size_bytes;
} Progress;

typedef struct {
    PyObject *cursor, *topic, *partition;
    uint64_t log_id;
    int64_t start_offset, end_offset, bytes_max;
    Py_ssize_t records_max; /* no further batch is read once the list is this long */
    int has_records; /* if 0, the first batch is read even if it exceeds `bytes_max` */
    int checks_crcs;
    PyObject *records; /* the list to append to, or NULL to create one */
    Py_ssize_t before; /* the list's initial length */
    Progress now;
    /* The progress that has been checked against the LMDB keys, which hold each batch's last offset. For
       single-record batches only every 64th key is checked: offsets increase, so if the offset has advanced
       by 64, the ones in between are consecutive too. */
    Progress verified;
    PyObject *aborted; /* `Reading.aborted`, or NULL if no transaction is skipped */
    /* To read columns, the lists of timestamps, keys, values and headers, each None unless it is requested.
       `records` then receives the offsets. */
    PyObject *columns[4];
    PyObject *decompress; /* `compression.try_decompress`, or NULL if the read must not call Python code */
    PyObject *headers;    /* those of the previous record, during `read_log` */
} LogRead;

/* Read the records of the batches from `next_offset` onward. Returns 1 if the read is complete, 0 if it
   stopped at a batch that needs the Python fallback, and -1 on error, after discarding the records. */
int read_log(LogRead *read, int64_t next_offset);

/* ---------------------------------------------------------------- SQL timestamps: timestamps.c */

extern PyMethodDef timestamp_functions[];

/* Load the datetime module's C API, which `new_timestamp` needs. Returns -1 on error. */
int prepare_timestamps(void);

/* Convert `2026-01-05T10:00:00[.123][Z]`, or an int of milliseconds, to microseconds since the epoch. Both return
   -1 for any other form, and for a time that is not from 1970 to 9999. */
int64_t parse_timestamp(const unsigned char *at, Py_ssize_t size);
int64_t microseconds_of_ms(int64_t ms);
int64_t timestamp_of_ms(PyObject *integer);

/* Create a naive datetime from the result of either. */
PyObject *new_timestamp(int64_t microseconds, int fold);

/* ---------------------------------------------------------------- forks: speedups.c */

/* Whether this is a forked child in which `runtime/forks.py` has not run its hooks. The fast paths that could touch
   the parent's batches or stores then fall back to Python, which runs them. */
extern int is_unnoticed_child;

#pragma GCC visibility pop

/* The per-record fast paths of producers and consumers. See `speedups.c` for the conventions.

       sender             `Producer.send` for a record that is appended to an open batch
       take               moves the records of such a batch into columns
       iterate_records    the iterator of `for record in consumer` */
#include "speedups.h"

#include <stddef.h>

/* ---------------------------------------------------------------- Producer.send: client/producing */

enum { IMAGE, IMAGES, COUNT, BATCHES, HASHES, GATE, WALL_NS, SERIALIZES, PARTITIONER, BUFFER_SLOTS };
enum { SIZE_BYTES, SIZE_LIMIT, TAIL, IS_CLOSED, BATCH_SLOTS };
enum { TOPICS, NEWEST, PRODUCER_SLOTS };

static Py_ssize_t buffer_slots[BUFFER_SLOTS], batch_slots[BATCH_SLOTS], gate_slot, producer_slots[PRODUCER_SLOTS];
/* The classes that the slot offsets belong to. */
static PyTypeObject *producer_type, *known_buffer_type, *known_batch_type;
static PyObject *python_send, *system_wall_ns, *newest_ms, *watchers;
static PyObject *name_key, *name_value, *name_partition;
static int64_t newest_ms_value = -1;

/* The int object is cached, so records sent in the same millisecond share it. */
PyObject *now_ms(PyObject *buffer) {
    static Attribute wall_ns = {"wall_ns", NULL, NULL, 0};
    PyObject *clock = get_attribute(buffer, &wall_ns), *time = clock == NULL ? NULL : PyObject_CallNoArgs(clock);
    Py_XDECREF(clock);
    if (time == NULL) return NULL;
    int overflow = 0;
    int64_t ns = PyLong_CheckExact(time) ? PyLong_AsLongLongAndOverflow(time, &overflow) : -1;
    if (ns < 0) { /* before 1970 or after 2262 */
        PyObject *million = PyLong_FromLong(1000000), *ms = million == NULL ? NULL : PyNumber_FloorDivide(time, million);
        Py_XDECREF(million);
        Py_DECREF(time);
        if (ms != NULL) Py_SETREF(ms, PyNumber_Long(ms));
        return ms;
    }
    Py_DECREF(time);
    if (ns / 1000000 != newest_ms_value) {
        PyObject *fresh = PyLong_FromLongLong(ns / 1000000);
        if (fresh == NULL) return NULL;
        Py_XSETREF(newest_ms, fresh);
        newest_ms_value = ns / 1000000;
    }
    return Py_NewRef(newest_ms);
}

/* Return a record's partition if the topic partitions by CRC-32, or -1 to fall back to Python. */
static Py_ssize_t partition_of(PyObject *buffer, PyObject *key) {
    if (FIELD(buffer, buffer_slots[HASHES]) != Py_True) return -1;
    Py_ssize_t count = PyList_GET_SIZE(FIELD(buffer, buffer_slots[BATCHES]));
    if (count <= 1) return count - 1;
    if (key != Py_None) return (Py_ssize_t)(hash_of(key) % (uint32_t)count);
    PyObject *chosen = PyObject_GetAttr(FIELD(buffer, buffer_slots[PARTITIONER]), name_partition);
    Py_ssize_t partition = chosen == NULL ? -1 : PyLong_AsSsize_t(chosen);
    Py_XDECREF(chosen);
    return partition < count ? partition : -1;
}

static inline int is_current(PyObject *buffer, PyObject *topic) {
    PyObject *images = FIELD(buffer, buffer_slots[IMAGES]);
    return PyDict_CheckExact(images) && PyDict_GetItemWithError(images, topic) == FIELD(buffer, buffer_slots[IMAGE]);
}

/* Return a borrowed reference to a topic's buffer if its metadata is current, or NULL. It is usually the
   buffer of the previous record. */
static PyObject *buffer_of(PyObject *producer, PyObject *topic) {
    if (producer_type == NULL || !PyObject_TypeCheck(producer, producer_type) || !PyUnicode_CheckExact(topic)) return NULL;
    PyObject *topics = FIELD(producer, producer_slots[TOPICS]), **newest = &FIELD(producer, producer_slots[NEWEST]);
    /* `topics` is empty in a forked child. */
    if (topics == NULL || !PyDict_CheckExact(topics) || !PyDict_GET_SIZE(topics)) return NULL;
    if (*newest != NULL && is_current(*newest, topic)) return *newest; /* the image is unique to the topic */
    PyObject *buffer = PyDict_GetItemWithError(topics, topic);
    if (buffer == NULL || !Py_IS_TYPE(buffer, known_buffer_type) || !is_current(buffer, topic)) return NULL;
    Py_XSETREF(*newest, Py_NewRef(buffer)); /* freeing the previous buffer may run a finalizer of its partitioner */
    return *newest == buffer ? buffer : NULL;
}

/* Return whether the records of a topic must be reported; see watched_topics.py. `topic` is an exact str. */
static inline int is_watched(PyObject *topic) {
    PyObject *callbacks = PyDict_GET_SIZE(watchers) ? PyDict_GetItemWithError(watchers, topic) : NULL;
    return callbacks != NULL && (!PyDict_CheckExact(callbacks) || PyDict_GET_SIZE(callbacks));
}

/* Return a borrowed reference to a topic's buffer if it has no serializers or watchers and uses the system clock,
   or NULL. */
static PyObject *plain_buffer(PyObject *producer, PyObject *topic) {
    PyObject *buffer = buffer_of(producer, topic);
    int is_plain = buffer != NULL && FIELD(buffer, buffer_slots[SERIALIZES]) == Py_False
                   && FIELD(buffer, buffer_slots[WALL_NS]) == system_wall_ns && !is_watched(topic);
    return is_plain ? buffer : NULL;
}

/* Reserve `size` more bytes in an open batch. Returns 0 if they do not fit, or on error. */
static int reserve(PyObject *batch, int64_t size, int is_new) {
    if (!Py_IS_TYPE(batch, known_batch_type) || FIELD(batch, batch_slots[IS_CLOSED]) != Py_False) return 0;
    int64_t total = PyLong_AsLongLong(FIELD(batch, batch_slots[SIZE_BYTES])) + size;
    int64_t limit = PyLong_AsLongLong(FIELD(batch, batch_slots[SIZE_LIMIT]));
    if (total >= limit && !(is_new && !limit)) return 0; /* with limit 0, a batch holds one record */
    PyObject *sum = PyLong_FromLongLong(total);
    if (sum != NULL) Py_SETREF(FIELD(batch, batch_slots[SIZE_BYTES]), sum);
    return sum != NULL;
}

/* Return a new reference to the open batch in which `size` bytes were reserved. Returns NULL without an error
   to fall back to Python. */
static PyObject *batch_for(PyObject *producer, PyObject *buffer, PyObject *key, int64_t size) {
    if (size > PyLong_AsLongLong(FIELD(FIELD(buffer, buffer_slots[GATE]), gate_slot))) return NULL;
    Py_ssize_t partition = partition_of(buffer, key);
    PyObject *batches = FIELD(buffer, buffer_slots[BATCHES]);
    if (partition < 0 || partition >= PyList_GET_SIZE(batches)) return NULL;
    int is_new = PyList_GET_ITEM(batches, partition) == Py_None;
    PyObject *batch = is_new ? open_batch(producer, buffer, partition, size) : Py_NewRef(PyList_GET_ITEM(batches, partition));
    if (batch != NULL && !reserve(batch, size, is_new)) Py_CLEAR(batch);
    return batch;
}

/* Return an untracked future whose fields are all NULL. */
static Future *blank_future(void) {
    if (future_struct.free_count) return (Future *)PyObject_Init(future_struct.free_list[--future_struct.free_count], future_struct.type);
    Future *future = PyObject_GC_New(Future, future_struct.type);
    if (future != NULL) future->batch = future->headers = future->index = future->key = future->timestamp = future->value = NULL;
    return future;
}

/* Append a record to its open batch and return its future. Returns NULL without an error to fall back to
   Python.

   Reading the clock and allocating the future can run other code, so they are done first. Nothing else runs
   between the check of `is_closed` in `reserve` and the append, so the batch cannot close in between. */
static PyObject *append_record(PyObject *producer, PyObject *buffer, PyObject *key, PyObject *value) {
    Future *future = blank_future();
    if (future == NULL) return NULL;
    if (!(future->timestamp = now_ms(buffer))
        || !(future->batch = batch_for(producer, buffer, key, RECORD_OVERHEAD_BYTES + size_of(key) + size_of(value)))
        || !(future->index = index_object(PyList_GET_SIZE(FIELD(future->batch, batch_slots[TAIL]))))) {
        Py_DECREF(future);
        return NULL;
    }
    future->headers = Py_NewRef(no_headers);
    future->key = Py_NewRef(key);
    future->value = Py_NewRef(value);
    PyObject_GC_Track(future);
    PyObject *batch = future->batch;
    int is_sent = PyList_Append(FIELD(batch, batch_slots[TAIL]), (PyObject *)future) == 0
                  && (PyLong_AsLongLong(FIELD(batch, batch_slots[SIZE_LIMIT])) || send_batch(batch, wall_ms_of(future->timestamp), 0));
    if (!is_sent) Py_CLEAR(future);
    return (PyObject *)future;
}

/* `Producer.send` for a record that is appended to an open batch. Every other call is passed to the Python
   function. */
static PyObject *send(PyObject *self, PyObject *const *args, size_t flags, PyObject *names) {
    (void)self;
    Py_ssize_t nargs = PyVectorcall_NARGS(flags), named = names == NULL ? 0 : PyTuple_GET_SIZE(names);
    PyObject *value = nargs > 2 ? args[2] : Py_None, *key = nargs > 3 ? args[3] : Py_None;
    int is_supported = nargs >= 2 && nargs <= 4 && !is_unnoticed_child;
    for (Py_ssize_t index = 0; is_supported && index < named; index++) { /* keyword names are interned */
        if (PyTuple_GET_ITEM(names, index) == name_key && nargs < 4)
            key = args[nargs + index];
        else if (PyTuple_GET_ITEM(names, index) == name_value && nargs < 3)
            value = args[nargs + index];
        else
            is_supported = 0;
    }
    is_supported = is_supported && (value != Py_None || key == Py_None); /* Python checks where tombstones go */
    PyObject *buffer = is_supported && is_bytes_or_none(key) && is_bytes_or_none(value) ? Py_XNewRef(plain_buffer(args[0], args[1])) : NULL;
    PyObject *future = buffer == NULL ? NULL : append_record(args[0], buffer, key, value);
    Py_XDECREF(buffer);
    if (future != NULL || PyErr_Occurred()) return future;
    return PyObject_Vectorcall(python_send, args, flags & ~PY_VECTORCALL_ARGUMENTS_OFFSET, names);
}

/* The object that replaces the function `Producer.send`. It behaves like a function: it can be bound,
   inspected, pickled and weakly referenced. */
typedef struct {
    PyObject_HEAD
    vectorcallfunc call;
    PyObject *weak_references;
} Sender;

static PyObject *sender_bound_to(PyObject *self, PyObject *object, PyObject *type) {
    (void)type;
    return object == NULL || object == Py_None ? Py_NewRef(self) : PyMethod_New(self, object);
}

/* Forward attribute lookups to the Python function, except for those that must refer to this object. */
static PyObject *sender_attribute(PyObject *self, PyObject *name) {
    static const char *const own[] = {"__get__", "__call__", "__reduce__", "__reduce_ex__"};
    for (size_t index = 0; index < sizeof own / sizeof *own; index++)
        if (PyUnicode_CompareWithASCIIString(name, own[index]) == 0) return PyObject_GenericGetAttr(self, name);
    return PyObject_GetAttr(python_send, name);
}

static int sender_set_attribute(PyObject *self, PyObject *name, PyObject *value) {
    (void)self;
    return PyObject_SetAttr(python_send, name, value);
}

/* `help()` bypasses `sender_attribute`, so `__doc__` needs its own getter. */
static PyObject *sender_docstring(PyObject *self, void *closure) {
    (void)self, (void)closure;
    return PyObject_GetAttrString(python_send, "__doc__");
}

static PyObject *sender_repr(PyObject *self) {
    (void)self;
    return PyObject_Repr(python_send);
}

/* Return the qualified name, so that `pickle` stores a reference and `copy` returns the object itself. */
static PyObject *sender_reduce(PyObject *self, PyObject *ignored) {
    (void)self, (void)ignored;
    return PyObject_GetAttrString(python_send, "__qualname__");
}

static void sender_dealloc(PyObject *self) {
    PyObject_ClearWeakRefs(self);
    PyObject_Free(self);
}

static PyGetSetDef sender_properties[] = {{"__doc__", sender_docstring, NULL, NULL, NULL}, {NULL, NULL, NULL, NULL, NULL}};
static PyMethodDef sender_methods[] = {
    {"__reduce__", sender_reduce, METH_NOARGS, NULL},
    {"__reduce_ex__", sender_reduce, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyTypeObject sender_type = {
    PyVarObject_HEAD_INIT(NULL, 0).tp_name = "streamlog._native._speedups.Sender",
    .tp_basicsize = sizeof(Sender),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_VECTORCALL | Py_TPFLAGS_METHOD_DESCRIPTOR,
    .tp_call = PyVectorcall_Call,
    .tp_vectorcall_offset = offsetof(Sender, call),
    .tp_descr_get = sender_bound_to,
    .tp_getattro = sender_attribute,
    .tp_setattro = sender_set_attribute,
    .tp_repr = sender_repr,
    .tp_getset = sender_properties,
    .tp_methods = sender_methods,
    .tp_weaklistoffset = offsetof(Sender, weak_references),
    .tp_dealloc = sender_dealloc,
};

PyDoc_STRVAR(sender_doc,
             "sender(Producer, TopicBuffer, ProducerBatch, Gate, SendFuture, wall_ns, watchers) -> callable\n\n"
             "Return the replacement for `Producer.send`. `wall_ns` is the system clock; producers with another clock\n"
             "fall back to Python. Every call after the first returns `Producer.send` unchanged. Raises TypeError if a\n"
             "class has an unexpected layout.");

static PyObject *sender(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    static const char *const future_fields[] = {"batch", "headers", "index", "key", "timestamp", "value"};
    static const char *const buffer_fields[BUFFER_SLOTS] = {"image", "images", "count", "batches", "hashes", "gate",
                                                        "wall_ns", "serializes", "partitioner"};
    static const char *const batch_fields[BATCH_SLOTS] = {"size_bytes", "size_limit", "tail", "is_closed"};
    static const char *const gate_fields[1] = {"record_bytes_max"}, *const producer_fields[PRODUCER_SLOTS] = {"_topics", "_newest"};
    if (nargs != 7 || !PyType_Check(args[0]) || !PyDict_CheckExact(args[6]))
        return PyErr_Format(PyExc_TypeError, "sender() takes 5 classes, a clock and a dict");
    if (future_struct.type != NULL) return PyObject_GetAttrString(args[0], "send");
    if (!find_slots(args[0], producer_fields, producer_slots, PRODUCER_SLOTS)
        || !find_slots(args[1], buffer_fields, buffer_slots, BUFFER_SLOTS)
        || !find_slots(args[2], batch_fields, batch_slots, BATCH_SLOTS) || !find_slots(args[3], gate_fields, &gate_slot, 1)
        || !install_dealloc(&future_struct, args[4], future_fields, 6, dealloc_future))
        return NULL;
    PyObject *function = PyObject_GetAttrString(args[0], "send");
    Sender *created = function == NULL ? NULL : PyObject_New(Sender, &sender_type);
    if (created == NULL) {
        Py_XDECREF(function);
        return NULL;
    }
    created->call = send;
    created->weak_references = NULL;
    python_send = function;
    producer_type = (PyTypeObject *)Py_NewRef(args[0]);
    known_buffer_type = (PyTypeObject *)Py_NewRef(args[1]);
    known_batch_type = (PyTypeObject *)Py_NewRef(args[2]);
    system_wall_ns = Py_NewRef(args[5]);
    watchers = Py_NewRef(args[6]);
    return (PyObject *)created;
}

PyDoc_STRVAR(take_doc,
             "take(futures, first) -> (keys, values, timestamps) | None\n\n"
             "Return the futures' records as columns, and number the futures starting at `first`. See producer_batch.py.");

static PyObject *take(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 2 || !PyList_CheckExact(args[0])) return PyErr_Format(PyExc_TypeError, "take() takes a list and an integer");
    Py_ssize_t first = PyLong_AsSsize_t(args[1]);
    Columns columns;
    int is_taken = first == -1 && PyErr_Occurred() ? -1 : take_futures(args[0], first, &columns);
    if (is_taken < 0) return NULL;
    RETURN_NONE_UNLESS(is_taken);
    return Py_BuildValue("NNN", columns.keys, columns.values, columns.timestamps);
}

/* Move the futures' records into columns. Returns 1 on success, 0 to fall back to Python, and -1 on error. */
int take_futures(PyObject *futures, Py_ssize_t first, Columns *columns) {
    Py_ssize_t count = PyList_GET_SIZE(futures);
    PyObject *keys = PyList_New(count), *values = PyList_New(count), *timestamps = PyList_New(count);
    int has_failed = !keys || !values || !timestamps || PyList_GET_SIZE(futures) != count;
    for (Py_ssize_t index = 0; index < count && !has_failed; index++) {
        Future *future = (Future *)PyList_GET_ITEM(futures, index);
        has_failed = !Py_IS_TYPE((PyObject *)future, future_struct.type);
        if (has_failed) break;
        PyList_SET_ITEM(keys, index, Py_NewRef(future->key));
        PyList_SET_ITEM(values, index, Py_NewRef(future->value));
        PyList_SET_ITEM(timestamps, index, Py_NewRef(future->timestamp));
        /* Correct the index, since concurrent senders may have assigned the same one. */
        if (PyLong_AsSsize_t(future->index) == first + index) continue;
        PyObject *corrected = index_object(first + index);
        if (corrected == NULL)
            has_failed = 1;
        else
            Py_SETREF(future->index, corrected);
    }
    if (!has_failed) {
        *columns = (Columns){keys, values, timestamps};
        return 1;
    }
    Py_XDECREF(keys);
    Py_XDECREF(values);
    Py_XDECREF(timestamps);
    return PyErr_Occurred() ? -1 : 0;
}

/* ---------------------------------------------------------------- for record in consumer: client/consuming */

enum { BUFFER, NEXT_INDEX, POSITION, FETCH_OFFSET, UNCOMMITTED_FROM, ASSIGNED_SLOTS };
enum { CLOCK_RECORDS = 20, UNKNOWN_OFFSET = -1 }; /* assigned_partition.py */

/* The iterator. It updates the partition's position with each record, because the loop body may commit, seek
   or poll. Like the Python function `iterate_records`, it has the interface of a generator. */
typedef struct {
    PyObject_HEAD
    PyObject *partitions; /* a generator, resumed when the buffer is empty or other work is due */
    PyObject *monotonic_ns;
    PyObject *assigned; /* this and the next three are NULL until `partitions` yields */
    PyObject *buffer;
    PyObject *notification; /* true when the consumer has other work to do first */
    PyObject *until_ns;
    Py_ssize_t returned; /* records returned since `partitions` last yielded */
    Py_ssize_t dense_to;   /* offsets are consecutive up to this index of the buffer */
    Py_ssize_t slots[ASSIGNED_SLOTS];
    PyTypeObject *assigned_type; /* the class that `slots` belongs to */
    PyObject *weak_references;
    int is_running;
} RecordIterator;

/* Return whether the consumer has other work to do first, or -1 on error. */
static int has_other_work(RecordIterator *self) {
    if (!self->returned) return 0;
    int is_notified = PyODict_CheckExact(self->notification) ? PyDict_GET_SIZE(self->notification) > 0 : PyObject_IsTrue(self->notification);
    if (is_notified) return is_notified;
    if (self->returned % CLOCK_RECORDS) return 0;
    PyObject *now_ns = PyObject_CallNoArgs(self->monotonic_ns);
    int is_late = now_ns == NULL ? -1 : PyObject_RichCompareBool(now_ns, self->until_ns, Py_GE);
    Py_XDECREF(now_ns);
    return is_late;
}

/* Return a borrowed reference to a record's offset, or NULL with an error set if the item is not a record. */
static inline PyObject *offset_at(PyObject *buffer, Py_ssize_t index) {
    PyObject *record = PyList_GET_ITEM(buffer, index);
    static Attribute offset = {"offset", NULL, NULL, 0};
    return Py_IS_TYPE(record, record_struct.type) ? ((Record *)record)->offset : borrow_attribute(record, &offset);
}

/* Return the buffer's length if its offsets from `index` onward are consecutive, and 0 otherwise. */
static Py_ssize_t dense_to(PyObject *buffer, Py_ssize_t index) {
    Py_ssize_t end = PyList_GET_SIZE(buffer);
    if (index < 0 || index >= end) return 0;
    PyObject *first = offset_at(buffer, index), *last = first == NULL ? NULL : offset_at(buffer, end - 1);
    return last != NULL && PyLong_AsLongLong(last) - PyLong_AsLongLong(first) == end - 1 - index ? end : 0;
}

/* Return the buffer's next record. Returns NULL if `partitions` must be resumed first, or on error. */
static PyObject *next_of_buffer(RecordIterator *self) {
    if (has_other_work(self)) return NULL;
    PyObject *assigned = self->assigned, *buffer = self->buffer;
    if (FIELD(assigned, self->slots[BUFFER]) != buffer) return NULL; /* after a seek, pause or revocation */
    Py_ssize_t index = PyLong_AsSsize_t(FIELD(assigned, self->slots[NEXT_INDEX]));
    if (index < 0 || index >= PyList_GET_SIZE(buffer)) return NULL;
    PyObject *record = PyList_GET_ITEM(buffer, index), *offset = offset_at(buffer, index++), *position;
    if (offset == NULL) return NULL;
    if (index < self->dense_to)
        position = Py_XNewRef(offset_at(buffer, index)); /* reuse the next record's int object */
    else if (index < PyList_GET_SIZE(buffer))
        position = PyLong_FromLongLong(PyLong_AsLongLong(offset) + 1);
    else
        position = Py_NewRef(FIELD(assigned, self->slots[FETCH_OFFSET]));
    PyObject *next_index = index_object(index);
    if (position == NULL || next_index == NULL) {
        Py_XDECREF(position);
        Py_XDECREF(next_index);
        return NULL;
    }
    Py_INCREF(record);
    Py_SETREF(FIELD(assigned, self->slots[NEXT_INDEX]), next_index);
    Py_SETREF(FIELD(assigned, self->slots[POSITION]), position);
    self->returned++;
    return record;
}

static void release_partition(RecordIterator *self) {
    Py_CLEAR(self->assigned);
    Py_CLEAR(self->buffer);
    Py_CLEAR(self->notification);
    Py_CLEAR(self->until_ns);
}

/* Returns 0 with an error set if the class has an unexpected layout. */
static int cache_partition_slots(RecordIterator *self, PyTypeObject *type) {
    static const char *const names[ASSIGNED_SLOTS] = {"buffer", "next_index", "position", "fetch_offset", "uncommitted_from"};
    if (type == self->assigned_type) return 1;
    Py_CLEAR(self->assigned_type);
    if (!find_slots((PyObject *)type, names, self->slots, ASSIGNED_SLOTS)) return 0;
    self->assigned_type = (PyTypeObject *)Py_NewRef(type);
    return 1;
}

/* Get the next partition to read from. Returns 0 if there is none, or on error. */
static int next_partition(RecordIterator *self) {
    release_partition(self);
    PyObject *found = PyIter_Next(self->partitions), *assigned, *notification, *until_ns;
    int is_ok = found != NULL && PyArg_ParseTuple(found, "OOO", &assigned, &notification, &until_ns)
                   && cache_partition_slots(self, Py_TYPE(assigned));
    if (is_ok) {
        self->buffer = Py_NewRef(FIELD(assigned, self->slots[BUFFER]));
        self->notification = Py_NewRef(notification);
        self->until_ns = Py_NewRef(until_ns);
        self->assigned = Py_NewRef(assigned);
        self->returned = 0;
        self->dense_to = dense_to(self->buffer, PyLong_AsSsize_t(FIELD(assigned, self->slots[NEXT_INDEX])));
        if (PyErr_Occurred()) is_ok = 0;
        PyObject **uncommitted_from = &FIELD(assigned, self->slots[UNCOMMITTED_FROM]);
        if (PyLong_AsLongLong(*uncommitted_from) == UNKNOWN_OFFSET)
            Py_SETREF(*uncommitted_from, Py_NewRef(FIELD(assigned, self->slots[POSITION])));
    }
    Py_XDECREF(found);
    return is_ok;
}

/* Reject a call from another thread or a signal handler while `iterator_next` runs: it would free objects
   that `iterator_next` is still using. */
static int is_idle(RecordIterator *self) {
    if (self->is_running) PyErr_SetString(PyExc_ValueError, "generator already executing");
    return !self->is_running;
}

/* End the iteration after an exception, as a generator does. */
static void finish(RecordIterator *self) {
    PyObject *kind, *error, *trace;
    PyErr_Fetch(&kind, &error, &trace);
    release_partition(self);
    Py_XDECREF(PyObject_CallMethod(self->partitions, "close", NULL));
    PyErr_Restore(kind, error, trace);
}

static PyObject *iterator_next(RecordIterator *self) {
    if (!is_idle(self)) return NULL;
    self->is_running = 1;
    PyObject *record = self->assigned == NULL ? NULL : next_of_buffer(self);
    while (record == NULL && !PyErr_Occurred() && next_partition(self)) record = next_of_buffer(self);
    if (record == NULL && PyErr_Occurred()) finish(self);
    self->is_running = 0;
    return record;
}

/* Pass `close` or `throw` to the generator of partitions, which ends it and therefore this iterator. */
static PyObject *end_with(RecordIterator *self, const char *name, PyObject *args) {
    if (!is_idle(self)) return NULL;
    release_partition(self);
    PyObject *method = PyObject_GetAttrString(self->partitions, name), *result = method == NULL ? NULL : PyObject_Call(method, args, NULL);
    Py_XDECREF(method);
    return result;
}

static PyObject *iterator_close(PyObject *self, PyObject *args) { return end_with((RecordIterator *)self, "close", args); }
static PyObject *iterator_throw(PyObject *self, PyObject *args) { return end_with((RecordIterator *)self, "throw", args); }

static PyObject *iterator_send(PyObject *object, PyObject *value) {
    RecordIterator *self = (RecordIterator *)object;
    /* Before the first record and after the last, the generator of partitions raises the right exception. */
    if (value != Py_None && self->assigned == NULL && !self->is_running) return PyObject_CallMethod(self->partitions, "send", "(O)", value);
    PyObject *record = iterator_next(self);
    if (record == NULL && !PyErr_Occurred()) PyErr_SetNone(PyExc_StopIteration);
    return record;
}

static PyMethodDef iterator_methods[] = {
    {"close", iterator_close, METH_VARARGS, NULL},
    {"send", iterator_send, METH_O, NULL},
    {"throw", iterator_throw, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static int iterator_traverse(RecordIterator *self, visitproc visit, void *arg) {
    Py_VISIT(self->partitions);
    Py_VISIT(self->monotonic_ns);
    Py_VISIT(self->assigned);
    Py_VISIT(self->buffer);
    Py_VISIT(self->notification);
    Py_VISIT(self->assigned_type);
    return 0;
}

static void iterator_dealloc(RecordIterator *self) {
    PyObject_GC_UnTrack(self);
    if (self->weak_references != NULL) PyObject_ClearWeakRefs((PyObject *)self);
    Py_XDECREF(self->assigned_type);
    release_partition(self);
    Py_XDECREF(self->partitions);
    Py_XDECREF(self->monotonic_ns);
    PyObject_GC_Del(self);
}

static PyTypeObject iterator_type = {
    PyVarObject_HEAD_INIT(NULL, 0).tp_name = "streamlog._native._speedups.RecordIterator",
    .tp_basicsize = sizeof(RecordIterator),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .tp_dealloc = (destructor)iterator_dealloc,
    .tp_traverse = (traverseproc)iterator_traverse,
    .tp_methods = iterator_methods,
    .tp_weaklistoffset = offsetof(RecordIterator, weak_references),
    .tp_iter = PyObject_SelfIter,
    .tp_iternext = (iternextfunc)iterator_next,
};

PyDoc_STRVAR(iterate_records_doc,
             "iterate_records(partitions, monotonic_ns) -> Iterator[Record]\n\n"
             "Iterate over buffered records, like the Python function without a deserializer. `partitions` must be a\n"
             "generator.");

static PyObject *iterate_records(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 2 || !PyGen_Check(args[0])) return PyErr_Format(PyExc_TypeError, "iterate_records() takes a generator and a clock");
    RecordIterator *created = (RecordIterator *)PyType_GenericAlloc(&iterator_type, 0);
    if (created == NULL) return NULL;
    created->partitions = Py_NewRef(args[0]);
    created->monotonic_ns = Py_NewRef(args[1]);
    return (PyObject *)created;
}

PyMethodDef client_functions[] = {
    {"iterate_records", (PyCFunction)(void (*)(void))iterate_records, METH_FASTCALL, iterate_records_doc},
    {"sender", (PyCFunction)(void (*)(void))sender, METH_FASTCALL, sender_doc},
    {"take", (PyCFunction)(void (*)(void))take, METH_FASTCALL, take_doc},
    {NULL, NULL, 0, NULL},
};

int prepare_client(void) {
    name_key = PyUnicode_InternFromString("key");
    name_value = PyUnicode_InternFromString("value");
    name_partition = PyUnicode_InternFromString("_partition");
    if (name_key == NULL || name_value == NULL || name_partition == NULL) return -1;
    return PyType_Ready(&sender_type) < 0 || PyType_Ready(&iterator_type) < 0 ? -1 : 0;
}

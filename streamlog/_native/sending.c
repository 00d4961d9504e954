/* The fast path for sending a producer's batch: backends/local/{accumulator,sender}.py.

       write_ready    writes the only batch that is ready
       write_open     closes and writes an open batch, for `SendFuture.result`

   Both handle the common case and report whether they did. Otherwise the Python functions do the work. A step
   is an operation that changes the batches while holding the producer's lock. No Python code runs during the
   steps in this file, so they cannot be interrupted. */
#include "speedups.h"

enum { PRODUCER, TOPIC, PARTITION, TAIL, IS_CLOSED, KEYS, VALUES, TIMESTAMPS, HEADERS, HAS_HEADERS, IS_SENT, PENDING,
       SENT_BYTES, PRODUCED, ERROR, CALLBACKS, SETTLED, ARRIVALS, BATCH_SLOTS };

enum { IMAGE, BATCHES, PARTITIONER, BATCH_BYTES, MESSAGE_BYTES_MAX, BUFFER_SLOTS };

static Py_ssize_t slots[BATCH_SLOTS], buffer_slots[BUFFER_SLOTS];
PyTypeObject *batch_type, *accumulator_type, *buffer_type;

#define METHODS(X) \
    X(advance) X(written) X(on_batch_closed) X(send_open) X(try_send) X(monotonic_ms) X(wake)
#define DECLARE_METHOD(name) static PyObject *name_##name;
METHODS(DECLARE_METHOD)

#define ATTRIBUTES(X) \
    X(sender) X(topics) X(lock) X(is_in_step) X(ready) X(buffered_bytes) X(writes_directly) X(backend) X(writer) \
    X(traffic) X(_backend) X(config) X(linger_ms) X(is_closed) X(transactions) X(_service_planned) X(_batches_opened) \
    X(name) X(after_step) X(_runtime) X(clock) X(service)
#define DECLARE_ATTRIBUTE(name) static Attribute name##_of = {#name, NULL, NULL, 0};
ATTRIBUTES(DECLARE_ATTRIBUTE)

static inline PyObject *at(PyObject *batch, int slot) { return FIELD(batch, slots[slot]); }
static inline void set(PyObject *batch, int slot, PyObject *value) { Py_SETREF(FIELD(batch, slots[slot]), Py_NewRef(value)); }

/* Return whether a batch is unsent, and has no error, headers, callbacks or waiters. */
static int is_plain(PyObject *batch) {
    return at(batch, PENDING) == Py_None && at(batch, ERROR) == Py_None && at(batch, SETTLED) == Py_False
           && at(batch, CALLBACKS) == Py_None && at(batch, ARRIVALS) == Py_None && at(batch, HEADERS) == Py_None
           && at(batch, HAS_HEADERS) == Py_False;
}

/* Like the first call of `ProducerBatch.take`. Returns whether all of the batch's records are in its
   columns. */
static int take_tail(PyObject *batch) {
    PyObject *tail = at(batch, TAIL);
    if (!PyList_GET_SIZE(tail)) return PyList_GET_SIZE(at(batch, VALUES)) > 0;
    if (PyList_GET_SIZE(at(batch, VALUES))) return 0;
    Columns columns;
    if (take_futures(tail, 0, &columns) != 1) return 0;
    Py_SETREF(FIELD(batch, slots[KEYS]), columns.keys);
    Py_SETREF(FIELD(batch, slots[VALUES]), columns.values);
    Py_SETREF(FIELD(batch, slots[TIMESTAMPS]), columns.timestamps);
    return PyList_SetSlice(tail, 0, PyList_GET_SIZE(tail), NULL) == 0;
}

/* Write a batch that is ready, and complete it. Called inside a step. Returns whether it is written. */
static int write_directly(PyObject *sender, PyObject *batch, int64_t wall_ms, Written *written) {
    PyObject *ready = borrow_attribute(sender, &ready_of);
    if (ready == NULL || !is_plain(batch) || !take_tail(batch)) return 0;
    /* The batch no longer counts as buffered. On a fallback to Python, `Sender._send_request` counts it
       again. */
    if (!increment_attribute(sender, &buffered_bytes_of, -PyLong_AsLongLong(at(batch, SENT_BYTES)))) return 0;
    Py_SETREF(FIELD(batch, slots[SENT_BYTES]), PyLong_FromLong(0));
    Columns columns = {at(batch, KEYS), at(batch, VALUES), at(batch, TIMESTAMPS)};
    PyObject *writer = borrow_attribute(borrow_attribute(sender, &backend_of), &writer_of);
    if (!write_batch(writer, at(batch, TOPIC), at(batch, PARTITION), &columns, wall_ms, written)) return 0;
    Py_SETREF(FIELD(batch, slots[PRODUCED]), written->produced);
    set(batch, SETTLED, Py_True);
    set(batch, IS_SENT, Py_True);
    PyDict_DelItem(ready, batch);
    PyObject *size = PyLong_FromSsize_t(written->size);
    if (size != NULL) Py_SETREF(FIELD(batch, slots[SENT_BYTES]), size);
    PyErr_Clear();
    return 1;
}

PyDoc_STRVAR(write_ready_doc, "write_ready(sender, batch, wall_ms) -> int | None\n\n"
                              "Write the only batch that is ready and return the time taken in microseconds, or None to leave it to Python.");

static PyObject *write_ready(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 3 || !PyLong_Check(args[2])) return PyErr_Format(PyExc_TypeError, "write_ready() takes a sender, a batch and a timestamp");
    RETURN_NONE_UNLESS(Py_IS_TYPE(args[1], batch_type));
    Written written;
    if (write_directly(args[0], args[1], wall_ms_of(args[2]), &written)) return PyLong_FromLongLong(written.took_us);
    PyErr_Clear();
    Py_RETURN_NONE;
}

/* Like `RecordAccumulator._close_batch`, but without notifying the partitioner or counting the batch as
   buffered, since it is about to be written. Returns whether it closed the batch. */
static int close_batch(PyObject *buffer, PyObject *sender, PyObject *batch) {
    PyObject *batches = buffer == NULL ? NULL : FIELD(buffer, buffer_slots[BATCHES]), *ready = borrow_attribute(sender, &ready_of);
    Py_ssize_t partition = PyLong_AsSsize_t(at(batch, PARTITION));
    if (batches == NULL || ready == NULL || PyDict_GET_SIZE(ready) || partition < 0 || partition >= PyList_GET_SIZE(batches)
        || PyList_GET_ITEM(batches, partition) != batch || PyDict_SetItem(ready, batch, Py_None) < 0)
        return 0;
    set(batch, IS_CLOSED, Py_True);
    PyList_SetItem(batches, partition, Py_NewRef(Py_None));
    return 1;
}

/* Run the work that other threads or signal handlers queued while this thread held the lock. A pending
   exception, such as KeyboardInterrupt, is preserved for the caller. */
static int run_deferred_work(PyObject *sender, int has_more) {
    PyObject *kind, *error, *trace;
    PyErr_Fetch(&kind, &error, &trace);
    PyObject *after_step = borrow_attribute(sender, &after_step_of);
    int is_done = !(has_more || after_step == NULL || PyObject_Size(after_step)) || call_method(sender, name_advance, NULL, NULL);
    if (kind != NULL) PyErr_Restore(kind, error, trace);
    return is_done;
}

/* Return a borrowed reference to the buffer of an open batch that the fast path may write, or NULL. */
static PyObject *buffer_of_open(PyObject *batch) {
    PyObject *accumulator = Py_IS_TYPE(batch, batch_type) ? at(batch, PRODUCER) : NULL;
    if (accumulator == NULL || !Py_IS_TYPE(accumulator, accumulator_type) || at(batch, IS_CLOSED) != Py_False || !is_plain(batch))
        return NULL;
    PyObject *topics = borrow_attribute(accumulator, &topics_of);
    PyObject *buffer = topics == NULL ? NULL : PyDict_GetItemWithError(topics, at(batch, TOPIC));
    int is_usable = buffer != NULL && Py_IS_TYPE(buffer, buffer_type)
                    && borrow_attribute(borrow_attribute(accumulator, &sender_of), &writes_directly_of) == Py_True;
    PyErr_Clear();
    return is_usable ? buffer : NULL;
}

static PyObject *write_open(PyObject *batch, int64_t wall_ms) {
    PyObject *buffer = Py_XNewRef(buffer_of_open(batch));
    if (buffer == NULL) Py_RETURN_FALSE;
    PyObject *sender = borrow_attribute(at(batch, PRODUCER), &sender_of), *lock = borrow_attribute(sender, &lock_of);
    int is_written = 0, is_closed = 0, has_failed = 0;
    Written written = {0};
    if (try_acquire(lock)) {
        if (borrow_attribute(sender, &is_in_step_of) == Py_False && set_attribute(sender, &is_in_step_of, Py_NewRef(Py_True))) {
            is_closed = close_batch(buffer, sender, batch);
            is_written = is_closed && write_directly(sender, batch, wall_ms, &written);
            PyErr_Clear();
            set_attribute(sender, &is_in_step_of, Py_NewRef(Py_False));
        }
        release_lock(lock);
    }
    PyErr_Clear();
    /* Python code runs from here on. An exception propagates to the caller and leaves the batch unchanged. */
    if (is_closed && PyList_GET_SIZE(FIELD(buffer, buffer_slots[BATCHES])) > 1) {
        PyObject *partition = at(batch, PARTITION);
        has_failed = !call_method(FIELD(buffer, buffer_slots[PARTITIONER]), name_on_batch_closed, partition, NULL);
    }
    Py_XDECREF(buffer);
    if (is_written && !has_failed) {
        PyObject *took_us = PyLong_FromLongLong(written.took_us);
        has_failed = took_us == NULL || !call_method(borrow_attribute(sender, &traffic_of), name_written, batch, took_us);
        Py_XDECREF(took_us);
    }
    if (is_written && !has_failed && at(batch, CALLBACKS) != Py_None) /* a finalizer added one during the commit */
        has_failed = !call_method(borrow_attribute(sender, &service_of), name_wake, NULL, NULL);
    /* If the batch was not written and there is no error, `SendFuture.result` continues in Python, and runs
       the queued work itself. */
    if ((is_written || has_failed) && !run_deferred_work(sender, written.has_more)) has_failed = 1;
    return has_failed ? NULL : PyBool_FromLong(is_written);
}

PyDoc_STRVAR(write_open_doc,
             "write_open(batch) -> bool\n\n"
             "Close and write an open batch if no other batch is waiting to be sent. Return whether it was written.");

static PyObject *write_open_now(PyObject *module, PyObject *batch) {
    (void)module;
    PyObject *buffer = buffer_of_open(batch);
    if (buffer == NULL) Py_RETURN_FALSE;
    /* While other threads write, the batch stays open for their records; see backends/local/group_commit.py. */
    PyObject *backend = borrow_attribute(at(batch, PRODUCER), &_backend_of);
    if (!writes_alone(borrow_attribute(backend, &writer_of))) {
        PyErr_Clear();
        Py_RETURN_FALSE;
    }
    PyObject *time = now_ms(buffer); /* `write_open` repeats the checks */
    if (time == NULL) return NULL;
    int64_t wall_ms = wall_ms_of(time);
    Py_DECREF(time);
    return write_open(batch, wall_ms);
}

/* ---------------------------------------------------------------- the first record of a batch */

/* Return a new reference to the time at which a new batch stops lingering. Runs Python code. */
static PyObject *linger_deadline(PyObject *accumulator, PyObject *linger) {
    if (!PyObject_IsTrue(linger)) return index_object(0);
    PyObject *clock = get_attribute(borrow_attribute(accumulator, &_runtime_of), &clock_of);
    PyObject *now = clock == NULL ? NULL : PyObject_CallMethodNoArgs(clock, name_monotonic_ms);
    PyObject *deadline = now == NULL ? NULL : PyNumber_Add(now, linger);
    Py_XDECREF(clock);
    Py_XDECREF(now);
    return deadline;
}

/* Open a batch, like `RecordAccumulator._batch_for`, and return a new reference. Returns NULL without an
   error to fall back to Python. Other code may run meanwhile, so the caller must own a reference to the
   buffer. */
PyObject *open_batch(PyObject *producer, PyObject *buffer, Py_ssize_t partition, int64_t size) {
    PyObject *accumulator = borrow_attribute(producer, &_backend_of);
    if (accumulator == NULL || !Py_IS_TYPE(accumulator, accumulator_type)) return NULL;
    PyObject *linger = borrow_attribute(borrow_attribute(accumulator, &config_of), &linger_ms_of), *batch_bytes = FIELD(buffer, buffer_slots[BATCH_BYTES]);
    int64_t linger_ms = linger == NULL ? -1 : PyLong_AsLongLong(linger);
    if (linger_ms < 0 || size >= PyLong_AsLongLong(batch_bytes) || borrow_attribute(accumulator, &transactions_of) != Py_None) return NULL;
    PyObject *until_ms = linger_deadline(accumulator, linger);
    if (until_ms == NULL) return NULL;
    PyObject *none = index_object(0);
    PyObject *number = index_object(partition), *name = borrow_attribute(FIELD(buffer, buffer_slots[IMAGE]), &name_of);
    PyObject *args[] = {accumulator, name, number, until_ms, linger_ms ? batch_bytes : none, FIELD(buffer, buffer_slots[MESSAGE_BYTES_MAX])};
    PyObject *batch = none && number && name ? PyObject_Vectorcall((PyObject *)batch_type, args, 6, NULL) : NULL;
    Py_XDECREF(until_ms);
    Py_XDECREF(none);
    Py_XDECREF(number);
    PyObject *lock = borrow_attribute(borrow_attribute(accumulator, &sender_of), &lock_of), *topics = borrow_attribute(accumulator, &topics_of);
    int is_open = 0;
    if (batch != NULL && try_acquire(lock)) {
        /* No other code can run from here on. */
        PyObject *batches = FIELD(buffer, buffer_slots[BATCHES]);
        is_open = borrow_attribute(borrow_attribute(accumulator, &sender_of), &is_in_step_of) == Py_False
                  && borrow_attribute(accumulator, &is_closed_of) == Py_False
                  && (!linger_ms || borrow_attribute(accumulator, &_service_planned_of) == Py_True)
                  && topics != NULL && PyDict_GetItemWithError(topics, name) == buffer && partition < PyList_GET_SIZE(batches)
                  && PyList_GET_ITEM(batches, partition) == Py_None && increment_attribute(accumulator, &_batches_opened_of, 1);
        if (is_open) PyList_SetItem(batches, partition, Py_NewRef(batch));
        release_lock(lock);
    }
    if (!is_open) Py_CLEAR(batch);
    return batch;
}

/* Send a batch now, without waiting for `linger_ms`. Returns 0 on error. `Producer.send` passes 0 for
   `may_wait`: see `Sender.try_step`. */
int send_batch(PyObject *batch, int64_t wall_ms, int may_wait) {
    PyObject *is_written = write_open(batch, wall_ms);
    Py_XDECREF(is_written);
    if (is_written != Py_False) return is_written != NULL;
    PyObject *accumulator = at(batch, PRODUCER), *batches = PyTuple_Pack(1, batch);
    int is_sent = batches != NULL && call_method(accumulator, may_wait ? name_send_open : name_try_send, batches, NULL)
                  && call_method(borrow_attribute(accumulator, &sender_of), name_advance, NULL, NULL);
    Py_XDECREF(batches);
    return is_sent;
}

/* ---------------------------------------------------------------- the module */

PyDoc_STRVAR(bind_producer_classes_doc,
             "bind_producer_classes(ProducerBatch, RecordAccumulator, TopicBuffer)\n\n"
             "Enable the producer fast paths for these classes. Later calls are ignored. Raises TypeError if a class has\n"
             "an unexpected layout.");

static PyObject *bind_producer_classes(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    static const char *const batch_fields[BATCH_SLOTS] = {"producer", "topic",   "partition",   "tail",       "is_closed", "keys",      "values",
                                                      "timestamps", "headers", "has_headers", "is_sent",   "pending",   "sent_bytes",
                                                      "produced", "error",   "callbacks",   "settled",    "arrivals"};
    static const char *const buffer_fields[BUFFER_SLOTS] = {"image", "batches", "partitioner", "batch_bytes", "message_bytes_max"};
    if (nargs != 3 || !PyType_Check(args[0]) || !PyType_Check(args[1]) || !PyType_Check(args[2]))
        return PyErr_Format(PyExc_TypeError, "bind_producer_classes() takes 3 classes");
    RETURN_NONE_UNLESS(batch_type == NULL);
    if (!find_slots(args[0], batch_fields, slots, BATCH_SLOTS)
        || !find_slots(args[2], buffer_fields, buffer_slots, BUFFER_SLOTS)) return NULL;
    batch_type = (PyTypeObject *)Py_NewRef(args[0]);
    accumulator_type = (PyTypeObject *)Py_NewRef(args[1]);
    buffer_type = (PyTypeObject *)Py_NewRef(args[2]);
    Py_RETURN_NONE;
}

PyMethodDef sending_functions[] = {
    {"bind_producer_classes", (PyCFunction)(void (*)(void))bind_producer_classes, METH_FASTCALL, bind_producer_classes_doc},
    {"write_open", write_open_now, METH_O, write_open_doc},
    {"write_ready", (PyCFunction)(void (*)(void))write_ready, METH_FASTCALL, write_ready_doc},
    {NULL, NULL, 0, NULL},
};

int prepare_sending(void) {
#define INTERN(name) \
    if ((name_##name = PyUnicode_InternFromString(#name)) == NULL) return -1;
    METHODS(INTERN)
    return 0;
}

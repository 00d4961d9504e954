/* The fast paths of `Producer.send_many` and `send_columns`.

       write_columns                 writes as many whole batches as the records fill
       split_pairs, column_bytes,
       by_partition                  helpers for the general path */
#include "speedups.h"

#define ATTRIBUTES(X)                                                                                                          \
    X(topics) X(image) X(name) X(sender) X(lock) X(is_in_step) X(writes_directly) X(config) X(linger_ms) X(is_closed) X(transactions)          \
    X(backend) X(closed) X(batches) X(batch_bytes) X(message_bytes_max) X(gate) X(record_bytes_max) X(size_bytes)
#define DECLARE(name) static Attribute name##_of = {#name, NULL, NULL, 0};
ATTRIBUTES(DECLARE)

static PyObject *batch_fields; /* the keyword names that `new_batch` passes */

static inline int64_t number_of(PyObject *object, Attribute *attribute) {
    PyObject *number = borrow_attribute(object, attribute);
    return number == NULL ? -1 : PyLong_AsLongLong(number);
}

/* ---------------------------------------------------------------- pairs whose items are bytes or None */

static inline int is_pair(PyObject *item) {
    return PyTuple_CheckExact(item) && PyTuple_GET_SIZE(item) == 2 && is_bytes_or_none(PyTuple_GET_ITEM(item, 0))
           && is_bytes_or_none(PyTuple_GET_ITEM(item, 1));
}

PyDoc_STRVAR(split_pairs_doc,
             "split_pairs(items) -> (keys, values) | None\n\n"
             "Split a list of (key, value) pairs, each item bytes or None, into two lists. See `Producer.send_many`.");

static PyObject *split_pairs(PyObject *module, PyObject *items) {
    (void)module;
    RETURN_NONE_UNLESS(PyList_CheckExact(items));
    Py_ssize_t count = PyList_GET_SIZE(items);
    PyObject *keys = PyList_New(count), *values = PyList_New(count);
    int is_supported = keys && values;
    for (Py_ssize_t index = 0; index < count && is_supported; index++) {
        PyObject *item = PyList_GET_ITEM(items, index);
        is_supported = is_pair(item);
        if (!is_supported) break;
        PyList_SET_ITEM(keys, index, Py_NewRef(PyTuple_GET_ITEM(item, 0)));
        PyList_SET_ITEM(values, index, Py_NewRef(PyTuple_GET_ITEM(item, 1)));
    }
    if (is_supported) return Py_BuildValue("NN", keys, values);
    Py_XDECREF(keys);
    Py_XDECREF(values);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

/* ---------------------------------------------------------------- whole batches */

/* The destination of the records, and the limits that apply to their batches. */
typedef struct {
    PyObject *accumulator, *sender, *buffer, *topic;
    Py_ssize_t partition;
    int64_t capacity, linger_ms, wall_ms;
} Destination;

/* Fill in `target`, and return whether the producer can write batches on the fast path. */
static int init_destination(Destination *target) {
    target->sender = borrow_attribute(target->accumulator, &sender_of);
    target->capacity = number_of(target->buffer, &batch_bytes_of);
    target->linger_ms = number_of(borrow_attribute(target->accumulator, &config_of), &linger_ms_of);
    return borrow_attribute(target->sender, &writes_directly_of) == Py_True
           && borrow_attribute(target->accumulator, &transactions_of) == Py_None
           && borrow_attribute(borrow_attribute(target->sender, &backend_of), &closed_of) == Py_False;
}

/* Return a borrowed reference to the partition's open batch, or None. Returns NULL if the buffer is stale,
   the sender is in a step (see backends/local/sender.py) or the producer is closed. */
static PyObject *current_batch(const Destination *target) {
    PyObject *topics = borrow_attribute(target->accumulator, &topics_of), *batches = borrow_attribute(target->buffer, &batches_of);
    int is_ok = PyDict_GetItemWithError(topics, target->topic) == target->buffer && target->partition < PyList_GET_SIZE(batches)
                   && borrow_attribute(target->sender, &is_in_step_of) == Py_False
                   && borrow_attribute(target->accumulator, &is_closed_of) == Py_False;
    return is_ok ? PyList_GET_ITEM(batches, target->partition) : NULL;
}

/* Return how many records from `start` onward fit in `capacity` bytes, but at least one. Returns 0 if no
   records are left, if a key or value is neither bytes nor None, or if a record is large enough to need a
   size check in Python. */
static Py_ssize_t count_fitting(const Columns *records, Py_ssize_t start, int64_t capacity, int64_t record_bytes_max, int64_t *size) {
    Py_ssize_t index = start;
    *size = 0;
    for (; index < PyList_GET_SIZE(records->values); index++) {
        PyObject *key = PyList_GET_ITEM(records->keys, index), *value = PyList_GET_ITEM(records->values, index);
        if (!is_bytes_or_none(key) || !is_bytes_or_none(value)) return 0;
        int64_t bytes = RECORD_OVERHEAD_BYTES + size_of(key) + size_of(value);
        if (bytes > record_bytes_max) return 0;
        if (index > start && *size + bytes > capacity) break;
        *size += bytes;
    }
    return index - start;
}

/* Return a slice of the list, or the list itself if the slice would cover all of it. */
static PyObject *part_of(PyObject *list, Py_ssize_t start, Py_ssize_t count) {
    return count == PyList_GET_SIZE(list) ? Py_NewRef(list) : PyList_GetSlice(list, start, start + count);
}

static PyObject *repeated(PyObject *item, Py_ssize_t count) {
    PyObject *list = PyList_New(count);
    for (Py_ssize_t index = 0; list != NULL && index < count; index++) PyList_SET_ITEM(list, index, Py_NewRef(item));
    return list;
}

/* Create a batch of `count` records, beginning with the one at `start`. */
static PyObject *new_batch(const Destination *target, const Columns *records, Py_ssize_t start, Py_ssize_t count, int64_t size) {
    PyObject *keys = part_of(records->keys, start, count), *times = records->timestamps, *batch = NULL;
    PyObject *values = part_of(records->values, start, count);
    times = PyList_CheckExact(times) ? part_of(times, start, count) : repeated(times, count);
    PyObject *partition = index_object(target->partition), *zero = index_object(0), *size_bytes = PyLong_FromLongLong(size);
    PyObject *fields[] = {target->accumulator, target->topic, partition, zero, zero, borrow_attribute(target->buffer, &message_bytes_max_of),
                          keys, values, times, size_bytes};
    if (keys && values && times && partition && zero && size_bytes)
        batch = PyObject_Vectorcall((PyObject *)batch_type, fields, 0, batch_fields);
    PyObject *created[] = {keys, values, times, partition, zero, size_bytes};
    for (size_t index = 0; index < sizeof created / sizeof *created; index++) Py_XDECREF(created[index]);
    return batch;
}

/* Make `batch` the partition's open batch, unless there already is one. */
static int try_open(const Destination *target, PyObject *batch) {
    PyObject *lock = borrow_attribute(target->sender, &lock_of);
    if (!try_acquire(lock)) return 0;
    int is_free = current_batch(target) == Py_None;
    if (is_free) PyList_SetItem(borrow_attribute(target->buffer, &batches_of), target->partition, Py_NewRef(batch));
    release_lock(lock);
    return is_free;
}

/* Send as many whole batches as the records fill. Returns the number of records sent, or -1 on error. */
static Py_ssize_t send_whole_batches(const Destination *target, const Columns *records, PyObject *segments) {
    Py_ssize_t start = 0, total = PyList_GET_SIZE(records->values);
    for (PyObject *before; start < total && (before = current_batch(target)) != NULL;) {
        int64_t size, ignored, record_bytes_max = number_of(borrow_attribute(target->buffer, &gate_of), &record_bytes_max_of);
        Py_ssize_t count = count_fitting(records, start, target->capacity, record_bytes_max, &size);
        if (!count || (target->linger_ms && size <= target->capacity - size)) break; /* at most half full */
        /* Validate all records before sending the first. */
        if (!start && count < total && !count_fitting(records, count, INT64_MAX, record_bytes_max, &ignored)) break;
        if (before != Py_None) {
            if (number_of(before, &size_bytes_of) + size <= target->capacity) break; /* they fit in the open batch */
            Py_INCREF(before);
            int was_sent = send_batch(before, target->wall_ms, 1);
            Py_DECREF(before);
            if (!was_sent) break;
            continue;
        }
        PyObject *batch = new_batch(target, records, start, count, size), *segment = NULL;
        int is_sent = batch != NULL && try_open(target, batch);
        if (is_sent && send_batch(batch, target->wall_ms, 1)) segment = Py_BuildValue("(Oin)", batch, 0, count);
        Py_XDECREF(batch);
        if (segment != NULL) PyList_Append(segments, segment);
        Py_XDECREF(segment);
        if (!is_sent || PyErr_Occurred()) break;
        start += count;
    }
    return PyErr_Occurred() ? -1 : start;
}

PyDoc_STRVAR(write_columns_doc,
             "write_columns(accumulator, buffer, partition, records, segments) -> int\n\n"
             "Write as many whole batches as the columns of an `Outgoing` fill, and return the number of records\n"
             "written. The batches take ownership of the lists. Their segments are appended to `segments`.");

static PyObject *write_columns(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 5 || !PyTuple_Check(args[3]) || PyTuple_GET_SIZE(args[3]) != 4 || !PyList_CheckExact(args[4]))
        return PyErr_Format(PyExc_TypeError, "write_columns() takes an accumulator, a buffer, a partition, records and a list");
    if (!Py_IS_TYPE(args[0], accumulator_type) || !Py_IS_TYPE(args[1], buffer_type)) return PyLong_FromLong(0);
    PyObject **columns = &PyTuple_GET_ITEM(args[3], 0), *times = columns[2];
    int are_lists = PyList_CheckExact(columns[0]) && PyList_CheckExact(columns[1]) && columns[3] == Py_None
                    && PyList_GET_SIZE(columns[0]) == PyList_GET_SIZE(columns[1])
                    && (!PyList_CheckExact(times) || PyList_GET_SIZE(times) == PyList_GET_SIZE(columns[1]));
    Destination target = {.accumulator = args[0], .buffer = args[1], .partition = PyLong_AsSsize_t(args[2])};
    target.topic = borrow_attribute(borrow_attribute(args[1], &image_of), &name_of);
    Py_ssize_t sent = 0;
    if (are_lists && target.topic != NULL && target.partition >= 0 && init_destination(&target)) {
        PyObject *time = now_ms(target.buffer);
        if (time == NULL) return NULL;
        target.wall_ms = wall_ms_of(time);
        Py_DECREF(time);
        sent = send_whole_batches(&target, &(Columns){columns[0], columns[1], times}, args[4]);
    }
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(sent);
}

/* ---------------------------------------------------------------- helpers for the general path */

PyDoc_STRVAR(by_partition_doc,
             "by_partition(keys, partitions, keyless) -> list[list[int]] | None\n\n"
             "Return the indexes of each partition's records, partitioned by the CRC-32 of their keys. Records without a\n"
             "key go to partition `keyless`. See topic_buffer.py.");

static PyObject *by_partition(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 3) return PyErr_Format(PyExc_TypeError, "by_partition() takes 3 arguments");
    Py_ssize_t partitions = PyLong_AsSsize_t(args[1]), keyless = PyLong_AsSsize_t(args[2]);
    if (PyErr_Occurred()) return NULL;
    RETURN_NONE_UNLESS(PyList_CheckExact(args[0]) && keyless >= 0 && keyless < partitions && partitions <= UINT32_MAX);
    PyObject *found = PyList_New(partitions);
    int is_supported = found != NULL;
    for (Py_ssize_t partition = 0; partition < partitions && is_supported; partition++) {
        PyObject *indexes = PyList_New(0);
        is_supported = indexes != NULL;
        PyList_SET_ITEM(found, partition, indexes);
    }
    for (Py_ssize_t index = 0; is_supported && index < PyList_GET_SIZE(args[0]); index++) {
        PyObject *key = PyList_GET_ITEM(args[0], index), *number = is_bytes_or_none(key) ? index_object(index) : NULL;
        Py_ssize_t partition = key == Py_None ? keyless : number == NULL ? 0 : (Py_ssize_t)(hash_of(key) % (uint32_t)partitions);
        is_supported = number != NULL && PyList_Append(PyList_GET_ITEM(found, partition), number) == 0;
        Py_XDECREF(number);
    }
    if (is_supported) return found;
    Py_XDECREF(found);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

PyDoc_STRVAR(column_bytes_doc,
             "column_bytes(column) -> int | None\n\n"
             "Return the total size in bytes of a list of bytes and None.");

static PyObject *column_bytes(PyObject *module, PyObject *list) {
    (void)module;
    Column column;
    RETURN_NONE_UNLESS(PyList_CheckExact(list) && PyList_GET_SIZE(list) && scan_column(list, PyList_GET_SIZE(list), 0, &column));
    return PyLong_FromSize_t(column.bytes);
}

/* ---------------------------------------------------------------- the module */

PyMethodDef list_functions[] = {
    {"by_partition", (PyCFunction)(void (*)(void))by_partition, METH_FASTCALL, by_partition_doc},
    {"column_bytes", column_bytes, METH_O, column_bytes_doc},
    {"split_pairs", split_pairs, METH_O, split_pairs_doc},
    {"write_columns", (PyCFunction)(void (*)(void))write_columns, METH_FASTCALL, write_columns_doc},
    {NULL, NULL, 0, NULL},
};

int prepare_lists(void) {
    batch_fields = Py_BuildValue("(ssssssssss)", "producer", "topic", "partition", "linger_until_ms", "size_limit", "bytes_max",
                                 "keys", "values", "timestamps", "size_bytes");
    return batch_fields == NULL ? -1 : 0;
}

/* Commit one batch in a single-broker cluster while the broker is idle. See
   broker/partitions/direct_writes.py.

   This is equivalent to a turn (one processing round of a broker) with one Produce request for one batch:
   encode, commit, publish, update metrics and reply. No Python code runs in between, so it cannot be
   interrupted and does not need the recovery logic of other turns.

   Any other case is detected before anything changes, or is rolled back. The batch then goes to a Python
   turn, which reports any error. `commit_attributes.h` lists every attribute that this file
   accesses. */
#include "speedups.h"

#include <stddef.h>

enum { VALUE_PREFIX_BYTES = 8 }; /* keys.py: BATCH_VALUE_LAYOUT */

/* ---------------------------------------------------------------- data structures */

/* The broker's objects that a turn needs. */
typedef struct {
    PyObject_HEAD
    PyObject *broker, *inbox, *outbox, *busy, *lock, *partitions, *topics, *environment, *flushing, *monotonic_ns;
    PyObject *journal, *journaled; /* None unless the store is journaled */
    PyObject *produced_class, *waiter_class;
} Writer;

/* The turn in which the broker stores the batch. */
typedef struct {
    Writer *writer;
    PyObject *partition, *state, *checkpoint; /* the state and checkpoint after the append */
    int64_t wall_ms, begun_ns;
    int has_lock, is_begun;
    int defers_wakeups; /* whether waiters that need Python code may be left to the broker's outbox */
    PyObject *producer_id, *producer_state; /* borrowed; NULL unless the batch has a producer ID */
} Turn;

/* The batch in its stored form. */
typedef struct {
    /* `produced` is a 1-tuple, as in a ProducerBatch. */
    PyObject *key, *value, *checkpoint_key, *end_offset, *newest_timestamp, *produced;
    int64_t newest_ms;
    Py_ssize_t count, size;
} Draft;

#define METHODS(X) \
    X(acquire) X(release) X(locked) X(put) X(commit) X(abort) X(id) X(info) X(last_txnid) X(notify) X(append)
#define DECLARE_METHOD(name) static PyObject *name_##name;
METHODS(DECLARE_METHOD)

/* Declare one Attribute per row of the table, named like `Broker_inbox`. */
#define READS(Class, name) static Attribute Class##_##name = {#name, NULL, NULL, 0};
#define WRITES READS
#define DISABLES(Class, name)
#define IGNORES(Class, name, reason)
#include "commit_attributes.h"
#undef READS
#undef DISABLES

#define READS(Class, name)
#define DISABLES(Class, name) {#name, NULL, NULL, 0},
static Attribute disabling[] = {
#include "commit_attributes.h"
};

static PyTypeObject writer_type;
enum { PARTS = (sizeof(Writer) - offsetof(Writer, broker)) / sizeof(PyObject *) };

#define PARTS_OF(writer) (&(writer)->broker)

/* ---------------------------------------------------------------- helpers */

/* The next three functions return NULL or -1 with an error set if the attribute is missing. `prepare` checks
   for that before the commit. */
static inline PyObject *of_partition(const Turn *turn, Attribute *attribute) { return borrow_attribute(turn->partition, attribute); }
static inline PyObject *of_state(const Turn *turn, Attribute *attribute) {
    return borrow_attribute(of_partition(turn, &Partition_state), attribute);
}
static inline int64_t number_of(PyObject *object) { return object == NULL ? -1 : PyLong_AsLongLong(object); }

/* Read the broker's monotonic clock, which is a built-in function. Returns `fallback` if memory runs out. */
static int64_t monotonic_ns(const Writer *self, int64_t fallback) {
    PyObject *now = PyObject_CallNoArgs(self->monotonic_ns);
    int64_t ns = number_of(now);
    Py_XDECREF(now);
    PyErr_Clear();
    return ns < 0 ? fallback : ns;
}

static int is_set(PyObject *object, Attribute *attribute) {
    PyObject *found = borrow_attribute(object, attribute);
    if (found == Py_None || found == Py_False) return 0;
    return found == NULL || PyObject_IsTrue(found);
}

int try_acquire(PyObject *lock) {
    PyObject *args[] = {lock, Py_False}, *result = lock == NULL ? NULL : PyObject_VectorcallMethod(name_acquire, args, 2, NULL);
    Py_XDECREF(result);
    return result == Py_True;
}

void release_lock(PyObject *lock) { call_method(lock, name_release, NULL, NULL); }

/* ---------------------------------------------------------------- fast-path preconditions */

/* Return whether a batch outside a transaction needs no checkpoint or cleanup of the partition's producer
   table. See `PartitionDraft.write` and `publish`. */
static int needs_no_producer_update(const Turn *turn) {
    PyObject *table = of_partition(turn, &Partition_producers);
    if (table == NULL || table == Py_None) return table != NULL && turn->producer_id == NULL;
    PyObject *unsaved = borrow_attribute(table, &ProducerTable_unsaved_batches), *unsaved_min = borrow_attribute(table, &ProducerTable_unsaved_min);
    PyObject *saved_offset = borrow_attribute(table, &ProducerTable_saved_offset);
    return unsaved != NULL && unsaved_min != NULL && saved_offset != NULL
           && number_of(unsaved) + 1 < number_of(unsaved_min)
           && number_of(of_state(turn, &ReplicaState_log_start_offset)) <= number_of(saved_offset)
           && number_of(of_state(turn, &ReplicaState_first_unstable_offset)) < 0 && !is_set(table, &ProducerTable_open_offsets)
           && !is_set(table, &ProducerTable_decided);
}

/* Look up the partition. Returns whether the fast path applies to it, which requires that only a batch's size,
   keys and newest timestamp need validation. */
static int find_plain_partition(Turn *turn, PyObject *topic, PyObject *number) {
    Writer *self = turn->writer;
    PyObject *key = PyTuple_Pack(2, topic, number);
    if (key == NULL) return 0;
    PyObject *partition = PyDict_GetItemWithError(self->partitions, key), *image = PyDict_GetItemWithError(self->topics, topic);
    Py_DECREF(key);
    if (partition == NULL || image == NULL) return 0;
    turn->partition = Py_NewRef(partition);
    if (of_partition(turn, &Partition_takes_all) != Py_True || of_partition(turn, &Partition_view) == Py_None
        || !needs_no_producer_update(turn)) return 0;
    PyObject *topic_id = borrow_attribute(image, &TopicImage_topic_id);
    if (topic_id == NULL || PyObject_RichCompareBool(topic_id, of_partition(turn, &Partition_topic_id), Py_EQ) != 1) return 0;
    PyObject *watches = of_partition(turn, &Partition_watches);
    if (watches == NULL || !PyTuple_Check(watches)) return 0;
    for (Py_ssize_t index = 0; !turn->defers_wakeups && index < PyTuple_GET_SIZE(watches); index++) {
        PyObject *waiter = borrow_attribute(borrow_attribute(PyTuple_GET_ITEM(watches, index), &Watch_watcher), &Watcher_waiter);
        /* Other types of waiter need Python code to be woken. */
        if (waiter == NULL || (PyObject *)Py_TYPE(waiter) != self->waiter_class) return 0;
    }
    return 1;
}

static int is_broker_idle(Writer *self) {
    if (PyObject_Size(self->inbox)) return 0;
    for (size_t index = 0; index < sizeof disabling / sizeof *disabling; index++)
        if (is_set(self->broker, &disabling[index])) return 0;
    PyObject *pages_max = borrow_attribute(self->environment, &Environment__live_pages_max);
    return pages_max != NULL && !is_set(self->flushing, &Flushing_is_due) && PyTuple_Check(pages_max)
           && !PyObject_IsTrue(PyTuple_GET_ITEM(pages_max, 0));
}

/* Like `Partition._require_keys`, for records that `encode_columns` has accepted. */
static int has_required_keys(const Turn *turn, const Columns *columns) {
    if (of_partition(turn, &Partition_needs_keys) == Py_False) return 1;
    for (Py_ssize_t index = 0; index < PyList_GET_SIZE(columns->keys); index++) {
        if (PyList_GET_ITEM(columns->keys, index) == Py_None) return 0;
    }
    return 1;
}

static int is_admitted(const Turn *turn, Py_ssize_t size, int64_t newest_ms) {
    PyObject *config = of_partition(turn, &Partition_config);
    PyObject *size_max = borrow_attribute(config, &TopicConfig_max_message_bytes);
    PyObject *after_max_ms = borrow_attribute(config, &TopicConfig_message_timestamp_after_max_ms);
    if (size_max == NULL || after_max_ms == NULL || size > number_of(size_max)) return 0;
    int64_t latest_ms;
    return __builtin_add_overflow(turn->wall_ms, number_of(after_max_ms), &latest_ms) || newest_ms <= latest_ms;
}

/* ---------------------------------------------------------------- turns */

int writes_alone(PyObject *writer) {
    if (writer == NULL || !Py_IS_TYPE(writer, &writer_type) || ((Writer *)writer)->broker == NULL) return 0;
    return ((Writer *)writer)->journal == Py_None || is_sole_writer(((Writer *)writer)->journal);
}

/* Return whether the fast path applies to this partition. The caller must call `end_turn` in either case. */
static int begin_turn(Turn *turn, PyObject *topic, PyObject *number) {
    Writer *self = turn->writer;
    turn->has_lock = try_acquire(self->lock);
    /* Reject re-entry: `busy` is non-empty if this thread is already inside a turn, for example in a signal
       handler or finalizer. */
    if (!turn->has_lock || PyDict_GET_SIZE(self->busy)) return 0;
    turn->is_begun = PyDict_SetItem(self->busy, self->broker, Py_True) == 0;
    /* The lookup allocates and may run a finalizer, so the state of the broker is checked after it. */
    return turn->is_begun && find_plain_partition(turn, topic, number) && is_broker_idle(self)
           && (turn->begun_ns = monotonic_ns(self, -1)) >= 0;
}

/* End the turn. Returns whether the broker's inbox or outbox has received work meanwhile. */
static int end_turn(Turn *turn) {
    Writer *self = turn->writer;
    PyErr_Clear(); /* the Python turn that follows will hit and report the same error */
    if (turn->is_begun) PyDict_DelItem(self->busy, self->broker);
    PyErr_Clear();
    if (turn->has_lock) release_lock(self->lock);
    Py_XDECREF(turn->partition);
    Py_XDECREF(turn->state);
    Py_XDECREF(turn->checkpoint);
    return turn->is_begun && (PyObject_Size(self->inbox) > 0 || PyObject_Size(self->outbox) > 0);
}

/* ---------------------------------------------------------------- storing */

static void drop(Draft *draft) {
    PyObject *parts[] = {draft->key, draft->value, draft->checkpoint_key, draft->end_offset, draft->newest_timestamp, draft->produced};
    for (size_t index = 0; index < sizeof parts / sizeof *parts; index++) Py_XDECREF(parts[index]);
}

static PyObject *key_of(uint64_t log_id, uint64_t number) {
    unsigned char key[12];
    put_big_endian(put_big_endian(key, log_id, 4), number, 8);
    return PyBytes_FromStringAndSize((char *)key, sizeof key);
}

/* Store the magic byte and the CRC, which covers the bytes after the fields that the leader assigns. */
static int put_crc(PyObject *value) {
    unsigned char *payload = (unsigned char *)PyBytes_AS_STRING(value) + VALUE_PREFIX_BYTES + CRC_START;
    int64_t crc = crc32c(payload, (size_t)(PyBytes_GET_SIZE(value) - VALUE_PREFIX_BYTES - CRC_START));
    if (crc >= 0) put_big_endian(put_big_endian(payload - 5, MAGIC_COLUMNAR, 1), (uint64_t)crc, 4);
    return crc >= 0;
}

/* Assign the batch's offsets and leader epoch, like `PartitionDraft.append`. */
static int number_batch(Draft *draft, const Turn *turn) {
    int64_t base = number_of(of_state(turn, &ReplicaState_log_end_offset)), before_ms = number_of(of_state(turn, &ReplicaState_max_timestamp));
    uint64_t log_id = (uint64_t)number_of(of_partition(turn, &Partition_log_id));
    if (draft->newest_ms < before_ms) draft->newest_ms = before_ms;

    unsigned char *to = (unsigned char *)PyBytes_AS_STRING(draft->value);
    to = put_big_endian(to, (uint64_t)draft->newest_ms, 8);
    to = put_big_endian(to, (uint64_t)base, 8);
    to = put_big_endian(to, (uint64_t)(draft->size - LENGTH_END), 4);
    put_big_endian(to, (uint64_t)number_of(of_state(turn, &ReplicaState_leader_epoch)), 4);

    PyObject *start = of_state(turn, &ReplicaState_log_start_offset);
    PyObject *produced = PyErr_Occurred() ? NULL : PyObject_CallFunction(turn->writer->produced_class, "LiO", (long long)base, -1, start);
    if (produced == NULL) return 0;
    return (draft->produced = Py_BuildValue("(N)", produced)) && (draft->end_offset = PyLong_FromLongLong(base + draft->count))
           && (draft->newest_timestamp = PyLong_FromLongLong(draft->newest_ms))
           && (draft->key = key_of(log_id, (uint64_t)(base + draft->count - 1))) && (draft->checkpoint_key = key_of(log_id, 1ULL << 63));
}

/* Build the partition's next state and its checkpoint, like `PartitionDraft.put_checkpoint`. */
static int stage(Turn *turn, const Draft *draft) {
    PyObject *start = of_state(turn, &ReplicaState_log_start_offset), *epoch = of_state(turn, &ReplicaState_leader_epoch);
    int64_t size = number_of(of_state(turn, &ReplicaState_size_bytes)) + draft->size;
    unsigned char checkpoint[45] = {1}, *to = checkpoint + 1; /* keys.py: LOG_CHECKPOINT_LAYOUT */
    to = put_big_endian(to, (uint64_t)number_of(epoch), 4);
    to = put_big_endian(to, (uint64_t)number_of(start), 8);
    to = put_big_endian(to, (uint64_t)number_of(draft->end_offset), 8);
    to = put_big_endian(to, (uint64_t)number_of(draft->end_offset), 8); /* the high watermark */
    to = put_big_endian(to, (uint64_t)size, 8);
    put_big_endian(to, (uint64_t)draft->newest_ms, 8);

    PyObject *size_bytes = PyLong_FromLongLong(size);
    PyObject *fields[] = {start, draft->end_offset, draft->end_offset, epoch, size_bytes, draft->newest_timestamp, of_state(turn, &ReplicaState_truncation_count)};
    int is_complete = !PyErr_Occurred()
                   && (turn->state = PyObject_Vectorcall((PyObject *)Py_TYPE(of_partition(turn, &Partition_state)), fields, 7, NULL))
                   && (turn->checkpoint = PyBytes_FromStringAndSize((char *)checkpoint, sizeof checkpoint));
    Py_XDECREF(size_bytes);
    return is_complete;
}

/* Return whether a transaction reached the store even though its commit raised an error. */
static int is_in_store(PyObject *environment, PyObject *transaction_id) {
    PyErr_Clear();
    PyObject *engine = get_attribute(environment, &Environment__engine);
    PyObject *info = engine == NULL ? NULL : PyObject_CallMethodNoArgs(engine, name_info);
    Py_XDECREF(engine);
    PyObject *last = info == NULL ? NULL : PyDict_GetItemWithError(info, name_last_txnid);
    int is_found = last != NULL && PyObject_RichCompareBool(last, transaction_id, Py_GE) == 1;
    Py_XDECREF(info);
    PyErr_Clear();
    return is_found;
}

/* Write the journal entry, if the store has a journal, and commit. */
static int commit_in_store(Turn *turn, const Draft *draft) {
    PyObject *changes[] = {draft->key, draft->value, draft->checkpoint_key, turn->checkpoint}, *journal = turn->writer->journal;
    PyObject *environment = turn->writer->environment, *left_open = get_attribute(environment, &Environment_newest_write);
    /* An interrupted turn may have left its write transaction open, and LMDB allows only one. */
    int is_free = left_open == Py_None
                  || (call_method(left_open, name_abort, NULL, NULL)
                  && set_attribute(environment, &Environment_newest_write, Py_NewRef(Py_None)));
    Py_XDECREF(left_open);
    PyObject *args[] = {Py_None, Py_None, Py_True, Py_True}, *begin = is_free ? get_attribute(environment, &Environment__begin_write) : NULL;
    PyObject *transaction = begin == NULL ? NULL : PyObject_Vectorcall(begin, args, 4, NULL);
    Py_XDECREF(begin);
    if (transaction == NULL) return 0;
    PyObject *transaction_id = PyObject_CallMethodNoArgs(transaction, name_id);
    int is_complete = transaction_id != NULL && call_method(transaction, name_put, draft->key, draft->value)
                   && call_method(transaction, name_put, draft->checkpoint_key, turn->checkpoint)
                   && (journal == Py_None || write_entry(journal, turn->writer->journaled, changes));
    int is_committed = is_complete && (call_method(transaction, name_commit, NULL, NULL) || is_in_store(environment, transaction_id));
    if (!is_committed) {
        PyErr_Clear();
        call_method(transaction, name_abort, NULL, NULL);
        PyErr_Clear();
    }
    Py_XDECREF(transaction_id);
    Py_DECREF(transaction);
    return is_committed;
}

static int commit(Turn *turn, const Draft *draft) {
    Writer *self = turn->writer;
    if (self->journal == Py_None) return commit_in_store(turn, draft);
    if (!begin_journaling(self->journal, self->journaled, draft->size)) return 0;
    int is_committed = commit_in_store(turn, draft);
    end_journaling(self->journal, is_committed);
    return is_committed;
}

/* ---------------------------------------------------------------- publishing */

/* Wake a waiter, like `ThreadWaiter.set`. */
static void wake(PyObject *waiter) {
    PyObject *lock = borrow_attribute(waiter, &ThreadWaiter__lock), *is_locked = lock == NULL ? NULL : PyObject_CallMethodNoArgs(lock, name_locked);
    if (is_locked == Py_True) release_lock(lock);
    Py_XDECREF(is_locked);
    PyErr_Clear(); /* another thread released the lock first */
}

/* Schedule a sync, like `Flushing.committed`. This is needed only if `is_due` was set after the precondition
   check: either a sync began, which may have missed this commit, or a topic with its own flush settings was
   loaded. */
static void plan_sync(const Turn *turn) {
    Writer *self = turn->writer;
    if (!is_set(self->flushing, &Flushing_is_due)) return;
    PyObject *planned_ms = borrow_attribute(self->flushing, &Flushing_deadline_ms);
    PyObject *flush_ms = borrow_attribute(self->flushing, &Flushing__flush_ms);
    int64_t deadline_ms = turn->begun_ns / 1000000 + number_of(flush_ms);
    if (planned_ms == Py_None || number_of(planned_ms) > deadline_ms)
        set_attribute(self->flushing, &Flushing_deadline_ms, PyLong_FromLongLong(deadline_ms));
    if (!PyErr_Occurred()) set_attribute(self->flushing, &Flushing_is_due, get_attribute(self->flushing, &Flushing_has_topic_rules));
    PyErr_Clear();
    wake(borrow_attribute(borrow_attribute(self->broker, &Broker__service), &Service__waiter));
}

/* Wake all watchers, like `Watched.notify`. A wake-up can fail if memory runs out, or if a waiter has another
   type. The Python method then notifies them all after the turn, so no wake-up is lost. */
static void notify(const Turn *turn) {
    PyObject *watches = Py_NewRef(of_partition(turn, &Partition_watches));
    int all_notified = 1;
    for (Py_ssize_t index = 0; index < PyTuple_GET_SIZE(watches); index++) {
        PyObject *watch = PyTuple_GET_ITEM(watches, index), *watcher = borrow_attribute(watch, &Watch_watcher);
        PyObject *ready = borrow_attribute(watcher, &Watcher_ready), *waiter = borrow_attribute(watcher, &Watcher_waiter);
        if (ready != NULL && waiter != NULL && (PyObject *)Py_TYPE(waiter) == turn->writer->waiter_class
            && PyObject_SetItem(ready, watch, Py_None) == 0)
            wake(waiter);
        else
            all_notified = 0;
        PyErr_Clear();
    }
    Py_DECREF(watches);
    PyObject *again = all_notified ? NULL : PyObject_GetAttr(turn->partition, name_notify);
    if (again != NULL) call_method(turn->writer->outbox, name_append, again, NULL);
    Py_XDECREF(again);
}

/* Like `ProducerTable.take`. The table has this producer already, so storing its state cannot fail. */
static void update_producer(const Turn *turn, PyObject *table) {
    PyDict_SetItem(borrow_attribute(table, &ProducerTable_states), turn->producer_id, turn->producer_state);
    PyObject *wall_ms = PyLong_FromLongLong(turn->wall_ms);
    if (wall_ms != NULL) PyDict_SetItem(borrow_attribute(table, &ProducerTable_written_ms), turn->producer_id, wall_ms);
    Py_XDECREF(wall_ms);
}

static void publish(const Turn *turn) {
    plan_sync(turn);
    PyObject *partition = turn->partition, *producers = of_partition(turn, &Partition_producers);
    if (producers != Py_None) increment_attribute(producers, &ProducerTable_unsaved_batches, 1);
    if (turn->producer_id != NULL) update_producer(turn, producers);
    PyErr_Clear();
    set_attribute(partition, &Partition_state, Py_NewRef(turn->state));
    if (of_partition(turn, &Partition_view) != Py_None) { /* None if the topic was deleted meanwhile */
        set_attribute(partition, &Partition_view, Py_NewRef(turn->state));
        set_attribute(partition, &Partition_is_cutting, Py_NewRef(Py_False));
        notify(turn);
    }
    increment_attribute(turn->writer->broker, &Broker_turns_total, 1);
    PyErr_Clear();
}

static void mark(PyObject *owner, Attribute *meter, int64_t by) {
    increment_attribute(borrow_attribute(owner, meter), &Meter_count, by);
    PyErr_Clear(); /* skip the metric if memory runs out */
}

/* Like `Histogram.update`. Returns whether it succeeded. */
static int add_time(PyObject *histogram, int64_t took_us) {
    PyObject *ms = PyFloat_FromDouble((double)took_us / 1000);
    int is_added = ms != NULL && call_method(borrow_attribute(histogram, &Histogram__ring), name_append, ms, NULL)
                   && increment_attribute(histogram, &Histogram_count, 1);
    Py_XDECREF(ms);
    return is_added;
}

/* Update the metrics, like `TopicMeters.written`, `RequestTimes.count` and `RequestHandler._commit`. */
static void count(const Turn *turn, const Draft *draft, int64_t took_us) {
    PyObject *meters = of_partition(turn, &Partition_meters);
    for (; meters != NULL && meters != Py_None; meters = borrow_attribute(meters, &TopicMeters_everything)) {
        mark(meters, &TopicMeters_produce_requests, 1);
        mark(meters, &TopicMeters_messages_in, draft->count);
        mark(meters, &TopicMeters_bytes_in, draft->size);
    }
    PyObject *all = borrow_attribute(turn->writer->broker, &Broker_request_times);
    if (all != NULL && all != Py_None) {
        PyObject *times = borrow_attribute(borrow_attribute(all, &RequestTimes_produced), &RequestMeters_times);
        if (add_time(times, took_us)) mark(all, &RequestTimes_written, 1);
    }
    PyErr_Clear();
    PyObject *commits = borrow_attribute(turn->writer->broker, &Broker_commit_times);
    if (commits != NULL && commits != Py_None && add_time(borrow_attribute(commits, &Timer__times), took_us))
        increment_attribute(commits, &Meter_count, 1);
    PyErr_Clear();
}

/* ---------------------------------------------------------------- one batch */

/* Encode the records of an in-process producer. */
static int encode_columns(Draft *draft, const Columns *columns) {
    static const int64_t no_producer[4] = {0, -1, -1, -1};
    draft->value = encode_batch(columns->keys, columns->values, columns->timestamps, no_producer, VALUE_PREFIX_BYTES + CRC_START,
                                &draft->newest_ms);
    draft->count = PyList_GET_SIZE(columns->values);
    return draft->value != NULL && put_crc(draft->value);
}

/* Copy a batch that a guest has encoded. */
static int copy_encoded(Draft *draft, PyObject *encoded) {
    const Py_ssize_t size = PyBytes_GET_SIZE(encoded);
    if (size < CRC_START || (draft->value = PyBytes_FromStringAndSize(NULL, VALUE_PREFIX_BYTES + size)) == NULL) return 0;
    memcpy(PyBytes_AS_STRING(draft->value) + VALUE_PREFIX_BYTES, PyBytes_AS_STRING(encoded), (size_t)size);
    return 1;
}

/* Commit and publish a batch in a turn that has begun. Returns whether it is committed. Everything is allocated
   before the transaction begins, so that nothing can fail after the commit. */
static int write_in(Turn *turn, Draft *draft, Written *written) {
    draft->size = PyBytes_GET_SIZE(draft->value) - VALUE_PREFIX_BYTES;
    if (!is_admitted(turn, draft->size, draft->newest_ms) || !number_batch(draft, turn) || !stage(turn, draft) || PyErr_Occurred()
        || !commit(turn, draft)) return 0;
    publish(turn);
    written->produced = Py_NewRef(draft->produced);
    written->size = draft->size;
    written->took_us = (monotonic_ns(turn->writer, turn->begun_ns) - turn->begun_ns) / 1000;
    count(turn, draft, written->took_us);
    return 1;
}

int write_batch(PyObject *writer, PyObject *topic, PyObject *partition, const Columns *columns, int64_t wall_ms, Written *written) {
    *written = (Written){0};
    if (is_unnoticed_child || !writes_alone(writer)) return 0;
    Turn turn = {.writer = (Writer *)Py_NewRef(writer), .wall_ms = wall_ms}; /* the cluster drops its reference when a broker is added */
    Draft draft = {0};
    int is_written = begin_turn(&turn, topic, partition) && encode_columns(&draft, columns) && has_required_keys(&turn, columns)
                     && write_in(&turn, &draft, written);
    drop(&draft);
    written->has_more = end_turn(&turn);
    PyErr_Clear();
    Py_DECREF(writer);
    return is_written;
}

PyDoc_STRVAR(write_encoded_doc,
             "write_encoded(writer, topic, partition, state, encoded, count, newest_ms, wall_ms[, producer_id, producer_state])\n\n"
             "Append an encoded batch and replace its producer's state, if the partition still has `state`. Return a tuple\n"
             "with the result, or None to leave the batch to Python. The caller checks the keys, and advances the broker afterwards.");

static PyObject *write_encoded(PyObject *module, PyObject *args) {
    (void)module;
    PyObject *writer, *topic, *partition, *state, *encoded;
    long long newest_ms, wall_ms;
    Turn turn = {.defers_wakeups = 1};
    Draft draft = {0};
    if (!PyArg_ParseTuple(args, "OOOOSnLL|OO", &writer, &topic, &partition, &state, &encoded, &draft.count, &newest_ms, &wall_ms,
                          &turn.producer_id, &turn.producer_state)) return NULL;
    RETURN_NONE_UNLESS(!is_unnoticed_child && writes_alone(writer));
    turn.writer = (Writer *)writer, turn.wall_ms = wall_ms, draft.newest_ms = newest_ms;
    Written written = {0};
    int is_written = begin_turn(&turn, topic, partition) && of_partition(&turn, &Partition_state) == state
                     && copy_encoded(&draft, encoded) && write_in(&turn, &draft, &written);
    drop(&draft);
    end_turn(&turn);
    PyErr_Clear();
    return is_written ? written.produced : Py_NewRef(Py_None);
}

/* ---------------------------------------------------------------- the Writer type */

static int writer_traverse(PyObject *self, visitproc visit, void *arg) {
    for (int part = 0; part < PARTS; part++) Py_VISIT(PARTS_OF((Writer *)self)[part]);
    return 0;
}

static int writer_clear(PyObject *self) {
    for (int part = 0; part < PARTS; part++) Py_CLEAR(PARTS_OF((Writer *)self)[part]);
    return 0;
}

static void writer_dealloc(PyObject *self) {
    PyObject_GC_UnTrack(self);
    writer_clear(self);
    PyObject_GC_Del(self);
}

static PyTypeObject writer_type = {
    PyVarObject_HEAD_INIT(NULL, 0).tp_name = "streamlog._native._speedups.Writer",
    .tp_basicsize = sizeof(Writer),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .tp_traverse = writer_traverse,
    .tp_clear = writer_clear,
    .tp_dealloc = writer_dealloc,
};

PyDoc_STRVAR(writer_doc,
             "writer(broker, Produced, ThreadWaiter) -> Writer | None\n\n"
             "Return the object that the `write_` functions commit with; see broker/partitions/direct_writes.py.\n"
             "Returns None if the broker's monotonic clock is Python code, which must not run inside the commit.");

static PyObject *new_writer(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 3) return PyErr_Format(PyExc_TypeError, "writer() takes a broker and 2 classes");
    Writer *created = (Writer *)PyType_GenericAlloc(&writer_type, 0);
    if (created == NULL) return NULL;
    PyObject *broker = created->broker = Py_NewRef(args[0]);
    created->produced_class = Py_NewRef(args[1]);
    created->waiter_class = Py_NewRef(args[2]);
    int is_complete = (created->inbox = get_attribute(broker, &Broker_inbox)) && (created->outbox = get_attribute(broker, &Broker_outbox))
                      && (created->busy = get_attribute(broker, &Broker_busy)) && (created->lock = get_attribute(broker, &Broker_turn_lock))
                      && (created->partitions = get_attribute(broker, &Broker_partitions))
                      && (created->topics = get_attribute(broker, &Broker_topics))
                      && (created->environment = get_attribute(broker, &Broker_environment))
                      && (created->flushing = get_attribute(broker, &Broker_flushing))
                      && (created->journal = get_attribute(broker, &Broker_journal))
                      && (created->journaled = get_attribute(created->environment, &Environment_journaled))
                      && (created->monotonic_ns = get_attribute(broker, &Broker_monotonic_ns));
    if (is_complete && PyCFunction_Check(created->monotonic_ns) && PyDict_CheckExact(created->busy) && PyDict_CheckExact(created->partitions)
        && PyDict_CheckExact(created->topics))
        return (PyObject *)created;
    Py_DECREF(created);
    return is_complete ? Py_NewRef(Py_None) : NULL;
}

PyMethodDef writing_functions[] = {
    {"writer", (PyCFunction)(void (*)(void))new_writer, METH_FASTCALL, writer_doc},
    {"write_encoded", write_encoded, METH_VARARGS, write_encoded_doc},
    {NULL, NULL, 0, NULL},
};

int prepare_writing(void) {
#define INTERN(name) \
    if ((name_##name = PyUnicode_InternFromString(#name)) == NULL) return -1;
    METHODS(INTERN)
    return PyType_Ready(&writer_type);
}

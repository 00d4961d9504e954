/* The consumer's fast path for fetching new records. The Python version is in backends/local/consumer.py
   and client/consuming/assigned_partition.py.

       Watcher.ready --first--> AssignedPartition --snapshot--> records --> its buffer --> the caller

   `fetch_ready` combines `LocalBackend._fetch_ready` and `AssignedPartition.take` for the common case:
   reading uncompressed columnar batches from the leader. In any other case it changes nothing and returns
   None. It decodes roughly as many records as were requested, because records that wait for a later poll drop
   out of the CPU cache. */
#include "speedups.h"

/* ---------------------------------------------------------------- attributes */

#define ATTRIBUTES(X)                                                                                                  \
    X(ready) X(subject) X(watch) X(paused) X(buffer) X(next_index) X(fetch_offset) X(end_offset) X(next_fetch_bytes)    \
    X(replica) X(partition) X(tp) X(kept) X(position) X(uncommitted_from) X(lag_end) X(fetched_bytes) X(epochs_end)     \
    X(traffic) X(reader) X(environment) X(_readers) X(_begin) X(closing)                                  \
    X(producers) X(view) X(serves) X(is_cutting) X(log_id) X(meters)                                                   \
    X(log_start_offset) X(high_watermark) X(log_end_offset) X(leader_epoch) X(truncation_count) X(first_unstable_offset) \
    X(everything) X(fetches) X(fetch_requests) X(messages_out) X(bytes_out) X(count) X(clock_ns) X(errors) X(_ring)    \
    X(offset) X(_topics) X(records) X(bytes) X(_fetches) X(_recent)
#define DECLARE(name) static Attribute name = {#name, NULL, NULL, 0};
ATTRIBUTES(DECLARE)
/* Attributes with the same names in other classes need their own caches. */
static Attribute epochs = {"epochs", NULL, NULL, 0}, epochs_of_replica = {"epochs", NULL, NULL, 0};
static Attribute times = {"times", NULL, NULL, 0}, times_of_fetches = {"times", NULL, NULL, 0}, count_of_times = {"count", NULL, NULL, 0};

static int64_t get_number(PyObject *object, Attribute *attribute) {
    PyObject *found = get_attribute(object, attribute);
    int64_t number = found == NULL ? -1 : PyLong_AsLongLong(found);
    Py_XDECREF(found);
    return number;
}

/* Return whether the attribute is the object `expected`, or -1 on error. */
static int is(PyObject *object, Attribute *attribute, PyObject *expected) {
    PyObject *found = get_attribute(object, attribute);
    Py_XDECREF(found);
    return found == NULL ? -1 : found == expected;
}

static int set_number(PyObject *object, Attribute *attribute, int64_t number) {
    return set_attribute(object, attribute, PyLong_FromLongLong(number));
}

/* Add to an integer attribute, stealing the reference to `object`. Returns 0 on error. */
static int add(PyObject *object, Attribute *attribute, int64_t more) {
    int is_added = increment_attribute(object, attribute, more);
    Py_XDECREF(object);
    return is_added;
}

enum { UNKNOWN_OFFSET = -1 }; /* assigned_partition.py */
/* Read this many records even if fewer were requested, because each fetch has a fixed cost. */
enum { FETCH_RECORDS = 1000 };

/* ---------------------------------------------------------------- LogReader.open, Snapshot.close */

static PyObject *name_append, *name_pop, *name_abort, *name_cursor, *name_close_engine, *name_none, *name_move_to_end, *name_leader_of;

typedef struct {
    PyObject *environment, *readers, *transaction;
} Snapshot;

/* Returns 0 on error. */
static int end_snapshot(Snapshot *snapshot) {
    PyObject *kind, *error, *trace;
    PyErr_Fetch(&kind, &error, &trace); /* the snapshot must also end after a failure */
    PyObject *ended = snapshot->transaction == NULL ? Py_NewRef(Py_None) : PyObject_CallMethodNoArgs(snapshot->transaction, name_abort);
    Py_CLEAR(snapshot->transaction); /* LMDB frees the reader slot with the last reference */
    PyObject *popped = ended == NULL ? NULL : PyObject_CallMethodNoArgs(snapshot->readers, name_pop);
    int is_open = popped == NULL ? -1 : is(snapshot->environment, &closing, Py_False);
    if (is_open == 0 && PyObject_Size(snapshot->readers) == 0) {
        Py_SETREF(popped, PyObject_CallMethodNoArgs(snapshot->environment, name_close_engine));
        if (popped == NULL) is_open = -1;
    }
    Py_XDECREF(ended);
    Py_XDECREF(popped);
    Py_CLEAR(snapshot->readers);
    if (kind != NULL) PyErr_Restore(kind, error, trace);
    return is_open >= 0 && kind == NULL;
}

/* Like `same_log`: return whether a snapshot taken between two views is consistent with the first. */
static int is_same_log(PyObject *before, PyObject *after) {
    if (after == before || after == NULL || after == Py_None) return after == before;
    return get_number(after, &leader_epoch) == get_number(before, &leader_epoch)
           && get_number(after, &log_start_offset) == get_number(before, &log_start_offset)
           && get_number(after, &truncation_count) == get_number(before, &truncation_count);
}

/* Open a snapshot that contains everything in the replica's view. Returns 1 on success, 0 to fall back to
   Python, which retries or raises, and -1 on error. */
static int begin_snapshot(Snapshot *snapshot, PyObject *replica, PyObject *known) {
    if (is_unnoticed_child || known == Py_None || is(replica, &serves, Py_True) != 1) return PyErr_Occurred() ? -1 : 0;
    snapshot->readers = get_attribute(snapshot->environment, &_readers);
    PyObject *appended = snapshot->readers == NULL ? NULL : PyObject_CallMethodOneArg(snapshot->readers, name_append, Py_None);
    if (appended == NULL) {
        Py_CLEAR(snapshot->readers);
        return -1;
    }
    Py_DECREF(appended);
    PyObject *begin = get_attribute(snapshot->environment, &_begin), *const args[] = {Py_None, Py_None, Py_False, Py_True};
    snapshot->transaction = begin == NULL ? NULL : PyObject_Vectorcall(begin, args, 4, NULL);
    Py_XDECREF(begin);
    if (snapshot->transaction == NULL) PyErr_Clear(); /* Python will hit and report the same error */
    /* The order of these checks matters: see broker/partitions/reading.py. */
    int is_ok = snapshot->transaction != NULL && is(replica, &is_cutting, Py_False) == 1;
    PyObject *now = is_ok ? get_attribute(replica, &view) : NULL;
    is_ok = is_ok && is_same_log(known, now);
    Py_XDECREF(now);
    if (!is_ok && !end_snapshot(snapshot)) return -1;
    return PyErr_Occurred() ? -1 : is_ok;
}

/* ---------------------------------------------------------------- metrics: TopicMeters, ConsumerTraffic */

/* Append to a list attribute, stealing the reference to `item`. Like the `count_` functions below, it returns
   0 on error. */
static int append(PyObject *object, Attribute *attribute, PyObject *item) {
    PyObject *list = get_attribute(object, attribute), *done = NULL;
    if (list != NULL && item != NULL) done = PyObject_CallMethodOneArg(list, name_append, item);
    Py_XDECREF(list);
    Py_XDECREF(item);
    Py_XDECREF(done);
    return done != NULL;
}

typedef struct {
    Py_ssize_t records;
    int64_t bytes;
} Found;

static int count_records(PyObject *meters, const Found *found) {
    return add(get_attribute(meters, &fetch_requests), &count, 1) && add(get_attribute(meters, &messages_out), &count, found->records)
           && add(get_attribute(meters, &bytes_out), &count, found->bytes);
}

static int64_t now_ns(PyObject *requests) {
    PyObject *clock = get_attribute(requests, &clock_ns), *now = clock == NULL ? NULL : PyObject_CallNoArgs(clock);
    int64_t ns = now == NULL ? -1 : PyLong_AsLongLong(now);
    Py_XDECREF(clock);
    Py_XDECREF(now);
    return ns;
}

/* Record the duration of a fetch in `requests`, the RequestMeters of fetches. */
static int count_time(PyObject *requests, double took_ms) {
    PyObject *histogram = get_attribute(requests, &times_of_fetches), *by_error = get_attribute(requests, &errors);
    int is_counted = by_error != NULL && append(histogram, &_ring, PyFloat_FromDouble(took_ms))
                     && add(Py_NewRef(histogram), &count_of_times, 1) && add(PyObject_GetItem(by_error, name_none), &count, 1);
    Py_XDECREF(histogram);
    Py_XDECREF(by_error);
    return is_counted;
}

static int count_for_consumer(PyObject *consumer, PyObject *topic, const Found *found, double took_ms) {
    PyObject *topics = get_attribute(consumer, &_topics), *known = topics == NULL ? NULL : PyDict_GetItemWithError(topics, topic);
    int is_counted;
    if (known == NULL) {
        PyObject *done = NULL;
        if (!PyErr_Occurred())
            done = PyObject_CallMethod(consumer, "fetched", "OnLd", topic, found->records, (long long)found->bytes, took_ms);
        is_counted = done != NULL;
        Py_XDECREF(done);
    } else {
        is_counted = add(Py_NewRef(known), &records, found->records) && add(Py_NewRef(known), &bytes, found->bytes)
                     && add(Py_NewRef(consumer), &_fetches, 1)
                     && append(consumer, &_recent, Py_BuildValue("nLd", found->records, (long long)found->bytes, took_ms));
    }
    Py_XDECREF(topics);
    return is_counted;
}

/* ---------------------------------------------------------------- AssignedPartition.fetch */

typedef struct {
    PyObject *assigned, *replica, *meters;
    PyObject *requests; /* None if requests are not timed */
    Py_ssize_t count_max; /* the number of records requested, or 0 to only fill the buffer */
    int64_t next_bytes, high_watermark;
    int reads_committed;
    int needs_fallback; /* the next batch needs the Python fallback */
    LogRead read;
} Fetch;

/* Return whether the isolation level may hide some records below the high watermark of the view. Call this
   only after reading the view. The broker creates a partition's producer table before it publishes the first
   transactional batch, so a check made before reading the view could miss that batch. */
static int may_hide_records(const Fetch *fetch, PyObject *known) {
    return fetch->reads_committed && (is(fetch->replica, &producers, Py_None) != 1 || get_number(known, &first_unstable_offset) >= 0);
}

/* Read from a snapshot. Returns 0 to fall back to Python, which will hit any error again. */
static int read_snapshot(Fetch *fetch, PyObject *known, PyObject *transaction) {
    LogRead *read = &fetch->read;
    PyObject *stops_at = get_attribute(fetch->assigned, &end_offset);
    int64_t first = get_number(known, &log_start_offset), end = get_number(known, &log_end_offset);
    fetch->high_watermark = read->end_offset = get_number(known, &high_watermark);
    if (stops_at != NULL && stops_at != Py_None && PyLong_AsLongLong(stops_at) < read->end_offset)
        read->end_offset = PyLong_AsLongLong(stops_at);
    Py_XDECREF(stops_at);
    read->start_offset = get_number(fetch->assigned, &fetch_offset);
    read->log_id = (uint64_t)get_number(fetch->replica, &log_id);
    int is_in_range = !PyErr_Occurred() && read->start_offset >= first && read->start_offset <= end && read->start_offset < read->end_offset;
    read->cursor = is_in_range ? PyObject_CallMethodNoArgs(transaction, name_cursor) : NULL;
    if (read->cursor != NULL) fetch->needs_fallback = read_log(read, read->start_offset) == 0;
    Py_CLEAR(read->cursor);
    PyErr_Clear();
    if (read->records != NULL && read->now.records > read->before) return 1;
    Py_CLEAR(read->records);
    return 0;
}

/* Update the metrics. Like `advance_partition`, it returns 0 on error. */
static int count_found(const Fetch *fetch, int64_t begun_ns) {
    PyObject *all = get_attribute(fetch->meters, &everything), *consumer = get_attribute(fetch->assigned, &traffic);
    const Found found = {fetch->read.now.records - fetch->read.before, fetch->read.now.size_bytes};
    int is_timed = fetch->requests != Py_None;
    double took_ms = is_timed ? (double)((now_ns(fetch->requests) - begun_ns) / 1000) / 1000 : 0;
    int is_counted = all != NULL && consumer != NULL && !PyErr_Occurred() && count_records(fetch->meters, &found)
                     && (all == Py_None || count_records(all, &found))
                     && (!is_timed || count_time(fetch->requests, took_ms))
                     && (consumer == Py_None || count_for_consumer(consumer, fetch->read.topic, &found, took_ms));
    Py_XDECREF(all);
    Py_XDECREF(consumer);
    return is_counted;
}

/* Advance the partition's fetch offset and put the records in its buffer. */
static int advance_partition(const Fetch *fetch) {
    PyObject *assigned = fetch->assigned;
    return set_attribute(assigned, &kept, Py_NewRef(Py_None)) && set_number(assigned, &lag_end, fetch->high_watermark)
           && set_number(assigned, &fetched_bytes, fetch->read.now.size_bytes) && set_number(assigned, &next_fetch_bytes, fetch->next_bytes)
           && set_attribute(assigned, &epochs, get_attribute(fetch->replica, &epochs_of_replica))
           && set_number(assigned, &epochs_end, fetch->high_watermark) && set_number(assigned, &fetch_offset, fetch->read.now.next_offset)
           && set_attribute(assigned, &buffer, Py_NewRef(fetch->read.records)) && set_number(assigned, &next_index, 0);
}

/* Fetch records. Returns 1 on success, 0 to fall back to Python with the partition unchanged, and -1 on
   error. */
static int fetch_from(Fetch *fetch, PyObject *from) {
    Snapshot snapshot = {from, NULL, NULL};
    int64_t begun_ns = fetch->requests == Py_None ? 0 : now_ns(fetch->requests);
    PyObject *known = PyErr_Occurred() ? NULL : get_attribute(fetch->replica, &view);
    int is_done = known == NULL ? -1 : begin_snapshot(&snapshot, fetch->replica, known);
    if (is_done == 1) {
        is_done = !may_hide_records(fetch, known) && read_snapshot(fetch, known, snapshot.transaction);
        if (!end_snapshot(&snapshot)) is_done = -1;
    }
    Py_XDECREF(known);
    return is_done == 1 && !(count_found(fetch, begun_ns) && advance_partition(fetch)) ? -1 : is_done;
}

/* ---------------------------------------------------------------- AssignedPartition.take */

/* Return the number of buffered records, or -1 on error. */
static Py_ssize_t buffered(PyObject *assigned) {
    PyObject *records = get_attribute(assigned, &buffer);
    Py_ssize_t start = (Py_ssize_t)get_number(assigned, &next_index), end = PyErr_Occurred() ? -1 : PyObject_Size(records);
    Py_XDECREF(records);
    return end < 0 ? -1 : end > start ? end - start : 0;
}

/* Return the buffered records as a new list. */
static PyObject *waiting_records(PyObject *assigned) {
    PyObject *records = get_attribute(assigned, &buffer);
    int64_t start = get_number(assigned, &next_index);
    PyObject *waiting = PyErr_Occurred() ? NULL : PyList_GetSlice(records, (Py_ssize_t)start, PY_SSIZE_T_MAX);
    Py_XDECREF(records);
    return waiting;
}

/* Take the first `count` buffered records. To copy less, move either those records or the remaining ones to a
   new list. */
static PyObject *split_buffer(PyObject *assigned, PyObject *records, Py_ssize_t start, Py_ssize_t count) {
    Py_ssize_t end = start + count, more = PyList_GET_SIZE(records) - end;
    if (start || more > count) return set_number(assigned, &next_index, end) ? PyList_GetSlice(records, start, end) : NULL;
    PyObject *rest = PyList_New(more);
    if (rest == NULL) return NULL;
    if (more) memcpy(((PyListObject *)rest)->ob_item, ((PyListObject *)records)->ob_item + end, (size_t)more * sizeof(PyObject *));
    Py_SET_SIZE(records, end);
    return set_attribute(assigned, &buffer, rest) ? Py_NewRef(records) : NULL;
}

/* Return up to `count_max` buffered records, and update `filled`, the partitions with buffered records. */
static PyObject *take(PyObject *assigned, PyObject *filled, Py_ssize_t count_max) {
    Py_ssize_t waiting = buffered(assigned), count = waiting < count_max ? waiting : count_max;
    PyObject *records = get_attribute(assigned, &buffer), *taken = NULL;
    Py_ssize_t start = (Py_ssize_t)get_number(assigned, &next_index);
    int64_t next_position = PyErr_Occurred() ? -1
                            : count < waiting ? get_number(PyList_GET_ITEM(records, start + count - 1), &offset) + 1
                                              : get_number(assigned, &fetch_offset);
    int is_first = !PyErr_Occurred() && get_number(assigned, &uncommitted_from) == UNKNOWN_OFFSET;
    if (!PyErr_Occurred() && (!is_first || set_attribute(assigned, &uncommitted_from, get_attribute(assigned, &position)))
        && set_number(assigned, &position, next_position))
        taken = split_buffer(assigned, records, start, count);
    Py_XDECREF(records);
    int is_noted = count < waiting ? PyDict_SetItem(filled, assigned, Py_None)
                   : PyDict_Contains(filled, assigned) == 1 ? PyDict_DelItem(filled, assigned) : 0;
    if (is_noted < 0) Py_CLEAR(taken);
    return taken;
}

/* Take records from the only partition that has any buffered. Returns NULL without an error if it is paused
   or has too few. */
static PyObject *take_waiting(PyObject *filled, Py_ssize_t count_max) {
    PyObject *assigned;
    Py_ssize_t position_in_dict = 0;
    if (!PyDict_Next(filled, &position_in_dict, &assigned, NULL)) return NULL;
    Py_INCREF(assigned);
    int is_ready = is(assigned, &paused, Py_False) == 1 && buffered(assigned) >= count_max;
    PyObject *taken = is_ready ? take(assigned, filled, count_max) : NULL;
    Py_DECREF(assigned);
    return taken;
}

/* ---------------------------------------------------------------- LocalBackend._fetch_ready */

/* Return whether this partition's records are the next to be returned, or -1 on error. `filled` holds the
   partitions with buffered records. */
static int is_next(PyObject *assigned, PyObject *filled, Py_ssize_t count_max) {
    if (count_max) return PyDict_GET_SIZE(filled) == PyDict_Contains(filled, assigned);
    Py_ssize_t waiting = buffered(assigned);
    return waiting < 0 ? -1 : !waiting;
}

/* Return whether the fast path applies to the partition's next fetch, or -1 on error. */
static int can_fetch(PyObject *assigned, PyObject *expected_watch, int reads_committed) {
    PyObject *source_replica = get_attribute(assigned, &replica), *known = get_attribute(source_replica, &producers);
    /* This check of `producers` only avoids opening a needless snapshot. `may_hide_records` is
       authoritative. */
    int is_ok = known != NULL && (known == Py_None || !reads_committed)
                   && is(assigned, &partition, source_replica) == 1 && is(assigned, &watch, expected_watch) == 1
                   && is(assigned, &paused, Py_False) == 1
                   && get_number(assigned, &fetch_offset) != UNKNOWN_OFFSET;
    Py_XDECREF(source_replica);
    Py_XDECREF(known);
    return PyErr_Occurred() ? -1 : is_ok;
}

/* Return the environment that stores a replica's log. Returns NULL for another type of reader, or on
   error. */
static PyObject *environment_of(PyObject *cluster, PyObject *source_replica, PyObject *reader_type) {
    PyObject *leader = PyObject_CallMethodOneArg(cluster, name_leader_of, source_replica), *reads = get_attribute(leader, &reader);
    PyObject *found = reads != NULL && (PyObject *)Py_TYPE(reads) == reader_type ? get_attribute(reads, &environment) : NULL;
    Py_XDECREF(leader);
    Py_XDECREF(reads);
    return found;
}

/* Fetch from a ready partition that passed `can_fetch`. Returns the same as `fetch_from`. The caller must
   release `fetch->read.records`. */
static int fetch_watched(Fetch *fetch, PyObject *cluster, PyObject *reader_type, int64_t bytes_max, int checks_crcs) {
    PyObject *names = get_attribute(fetch->assigned, &tp), *from, *timed = NULL;
    fetch->replica = get_attribute(fetch->assigned, &replica);
    fetch->next_bytes = get_number(fetch->assigned, &next_fetch_bytes);
    from = PyErr_Occurred() ? NULL : environment_of(cluster, fetch->replica, reader_type);
    int is_done = 0;
    if (from != NULL && PyTuple_Check(names) && PyTuple_GET_SIZE(names) == 2) {
        fetch->meters = get_attribute(fetch->replica, &meters);
        timed = get_attribute(fetch->meters, &times);
        fetch->requests = timed == Py_None ? Py_NewRef(Py_None) : get_attribute(timed, &fetches);
        fetch->read = (LogRead){.topic = PyTuple_GET_ITEM(names, 0), .partition = PyTuple_GET_ITEM(names, 1), .bytes_max = bytes_max};
        fetch->read.checks_crcs = checks_crcs;
        fetch->read.records_max = fetch->count_max > FETCH_RECORDS ? fetch->count_max : FETCH_RECORDS;
        fetch->read.records = fetch->count_max ? waiting_records(fetch->assigned) : NULL;
        if (fetch->next_bytes < bytes_max) {
            fetch->read.bytes_max = fetch->next_bytes;
            fetch->next_bytes *= 4;
        }
        is_done = PyErr_Occurred() ? -1 : fetch_from(fetch, from);
    }
    PyObject *const held[] = {names, from, timed, fetch->replica, fetch->meters, fetch->requests};
    for (int index = 0; index < 6; index++) Py_XDECREF(held[index]);
    return PyErr_Occurred() ? -1 : is_done;
}

/* Fetch from the partition that became ready first, and update its entry in `marks`, which is
   `Watcher.ready`. Returns the same as `fetch_from`. */
static int fetch_first(Fetch *fetch, PyObject *marks, PyObject *first, PyObject *const *args) {
    /* Remove the entry before reading, so that records that arrive later add it again. */
    if (PyObject_DelItem(marks, first) < 0) return -1;
    int is_done = fetch_watched(fetch, args[2], args[3], PyLong_AsLongLong(args[4]), args[6] == Py_True);
    int is_first = is_done == 0 || fetch->needs_fallback; /* keep it first in line for the fallback */
    if (is_done < 0 || !(is_first || fetch->read.now.next_offset < fetch->read.end_offset)) return is_done;
    if (PyObject_SetItem(marks, first, Py_None) < 0) return -1;
    PyObject *moved = is_first ? PyObject_CallMethodObjArgs(marks, name_move_to_end, first, Py_False, NULL) : Py_NewRef(Py_None);
    Py_XDECREF(moved);
    return moved == NULL ? -1 : is_done;
}

PyDoc_STRVAR(fetch_ready_doc,
             "fetch_ready(watcher, Watcher, cluster, LogReader, bytes_max, isolation_level, check_crcs, filled, count_max)\n"
             "    -> list[Record] | AssignedPartition | None\n\n"
             "Return up to `count_max` records: buffered ones first, then new ones from the partition that has been\n"
             "ready the longest. If there are fewer and another partition is ready, or if `count_max` is 0, leave the\n"
             "records in the buffer and return their partition. Return None if there are no records or the fast path\n"
             "does not apply. `filled` holds the partitions with buffered records.");

static PyObject *fetch_ready(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 9 || !PyUnicode_Check(args[5]) || !PyDict_Check(args[7]))
        return PyErr_Format(PyExc_TypeError, "fetch_ready() takes 9 arguments");
    Py_ssize_t count_max = PyLong_AsSsize_t(args[8]);
    if (PyErr_Occurred()) return NULL;
    RETURN_NONE_UNLESS((PyObject *)Py_TYPE(args[0]) == args[1]); /* other watchers poll for new records */
    PyObject *filled = args[7], *result = count_max && PyDict_GET_SIZE(filled) == 1 ? take_waiting(filled, count_max) : NULL;
    if (result != NULL || PyErr_Occurred()) return result;
    PyObject *marks = get_attribute(args[0], &ready), *watches = marks == NULL ? NULL : PyObject_GetIter(marks);
    PyObject *first = watches == NULL ? NULL : PyIter_Next(watches);
    Fetch fetch = {.assigned = get_attribute(first, &subject), .count_max = count_max,
                   .reads_committed = PyUnicode_CompareWithASCIIString(args[5], "read_uncommitted") != 0};
    int is_done = fetch.assigned == NULL ? 0 : is_next(fetch.assigned, filled, count_max);
    if (is_done == 1) is_done = can_fetch(fetch.assigned, first, fetch.reads_committed);
    if (is_done == 1) is_done = fetch_first(&fetch, marks, first, args);
    if (is_done == 1 && count_max && (PyList_GET_SIZE(fetch.read.records) >= count_max || PyObject_Size(marks) == 0))
        result = take(fetch.assigned, filled, count_max);
    else if (is_done == 1)
        result = PyDict_SetItem(filled, fetch.assigned, Py_None) < 0 ? NULL : Py_NewRef(fetch.assigned);
    PyObject *const held[] = {marks, watches, first, fetch.assigned, fetch.read.records};
    for (int index = 0; index < 5; index++) Py_XDECREF(held[index]);
    return result != NULL || PyErr_Occurred() ? result : Py_NewRef(Py_None);
}

PyMethodDef consuming_functions[] = {
    {"fetch_ready", (PyCFunction)(void (*)(void))fetch_ready, METH_FASTCALL, fetch_ready_doc},
    {NULL, NULL, 0, NULL},
};

int prepare_consuming(void) {
    static const char *const strings[] = {"append", "pop", "abort", "cursor", "_close_engine", "NONE", "move_to_end", "leader_of"};
    PyObject **const names[] = {&name_append, &name_pop,  &name_abort,       &name_cursor, &name_close_engine,
                                &name_none,   &name_move_to_end, &name_leader_of};
    for (int index = 0; index < 8; index++)
        if ((*names[index] = PyUnicode_InternFromString(strings[index])) == NULL) return -1;
    return 0;
}

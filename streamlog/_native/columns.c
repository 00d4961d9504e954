/* Loops over columns: decoding them from a batch, and the operations of stream processing.

   As in `speedups.c`, each function implements the common case of a Python function and returns None in any
   other. Allocating a garbage-collected object may run code that changes a list, so list lengths are checked
   again after such an allocation.

       decode_fields     Batch.columns for the requested fields
       joined            concatenates columns
       share_out         assigns rows to windows: streams/rows/windows.py */
#include "speedups.h"

/* ---------------------------------------------------------------- decoding: format/batch_sealed.py */

enum { SKIP, FULL, PRESENCE };

/* Return a list with `count` references to one object. */
static PyObject *repeated(PyObject *item, Py_ssize_t count) {
    PyObject *column = item == NULL ? NULL : PyList_New(count);
    if (column == NULL) return NULL;
    for (Py_ssize_t index = 0; index < count; index++) PyList_SET_ITEM(column, index, Py_NewRef(item));
    return column;
}

/* Decode the key or value column. If `mode` is PRESENCE, `present` replaces each non-null item. */
static PyObject *bytes_column(Reader items, int is_list, const unsigned char *one, size_t size, Py_ssize_t count, int mode,
                              PyObject *present) {
    if (mode == SKIP) return Py_NewRef(Py_None);
    if (!is_list) {
        PyObject *item = mode == PRESENCE && one != NULL ? Py_NewRef(present) : bytes_or_none(one, size);
        PyObject *column = repeated(item, count);
        Py_XDECREF(item);
        return column;
    }
    PyObject *column = PyList_New(count);
    for (Py_ssize_t index = 0; column != NULL && index < count; index++) {
        take_bytes(&items, &one, &size);
        PyObject *item = mode == PRESENCE && one != NULL ? Py_NewRef(present) : bytes_or_none(one, size);
        if (item == NULL)
            Py_CLEAR(column);
        else
            PyList_SET_ITEM(column, index, item);
    }
    return column;
}

/* Decode the timestamp column. Returns NULL without an error if a timestamp overflows. */
static PyObject *times_column(const Encoded *found, Py_ssize_t count, int64_t base) {
    int64_t time, known = 0;
    if (!found->has_times) {
        if (__builtin_add_overflow(base, found->time, &time)) return NULL;
        PyObject *item = PyLong_FromLongLong(time), *column = repeated(item, count);
        Py_XDECREF(item);
        return column;
    }
    PyObject *column = PyList_New(count), *item = NULL; /* adjacent equal timestamps share one object */
    Reader times = found->times;
    for (Py_ssize_t index = 0; column != NULL && index < count; index++) {
        int64_t delta = 0;
        take_int(&times, &delta);
        if (__builtin_add_overflow(base, delta, &time)) {
            Py_CLEAR(column);
            break;
        }
        if (item == NULL || time != known) {
            Py_XSETREF(item, PyLong_FromLongLong(time));
            known = time;
        }
        if (item == NULL)
            Py_CLEAR(column);
        else
            PyList_SET_ITEM(column, index, Py_NewRef(item));
    }
    Py_XDECREF(item);
    return column;
}

PyDoc_STRVAR(decode_fields_doc,
             "decode_fields(payload, start, count, last_offset_delta, base_timestamp, keys, values, timestamps, present)\n"
             "    -> (keys, values, timestamps, first_offset) | None\n\n"
             "Decode the requested columns of a batch. For `keys` and `values`, 0 skips the column, 1 decodes it, and 2\n"
             "puts `present` in place of each non-null item. `timestamps` is 0 or 1. Skipped columns are returned as\n"
             "None.");

static PyObject *decode_fields(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 9) return PyErr_Format(PyExc_TypeError, "decode_fields() takes 9 arguments");
    RETURN_NONE_UNLESS(PyBytes_CheckExact(args[0]));
    Py_ssize_t start = PyLong_AsSsize_t(args[1]), count = PyLong_AsSsize_t(args[2]);
    int64_t last_delta = PyLong_AsLongLong(args[3]), base_time = PyLong_AsLongLong(args[4]);
    long key_mode = PyLong_AsLong(args[5]), value_mode = PyLong_AsLong(args[6]), wants_times = PyLong_AsLong(args[7]);
    if (PyErr_Occurred()) return NULL;
    RETURN_NONE_UNLESS(start >= 0 && start <= PyBytes_GET_SIZE(args[0]) && count > 0);
    const unsigned char *bytes = (const unsigned char *)PyBytes_AS_STRING(args[0]);
    Encoded found;
    RETURN_NONE_UNLESS(find_columns((Reader){bytes + start, bytes + PyBytes_GET_SIZE(args[0])}, count, &found));
    RETURN_NONE_UNLESS(!found.headers.count);
    int64_t first = found.first_offset;
    RETURN_NONE_UNLESS(first >= 0 && first <= last_delta && count - 1 <= last_delta - first);
    PyObject *keys = bytes_column(found.keys, found.has_keys, found.key, found.key_size, count, (int)key_mode, args[8]);
    PyObject *values = keys == NULL ? NULL
                                    : bytes_column(found.values, found.has_values, found.value, found.value_size, count,
                                                   (int)value_mode, args[8]);
    PyObject *times = values == NULL ? NULL : wants_times ? times_column(&found, count, base_time) : Py_NewRef(Py_None);
    if (times != NULL) return Py_BuildValue("NNNL", keys, values, times, (long long)first);
    Py_XDECREF(keys);
    Py_XDECREF(values);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

/* ---------------------------------------------------------------- windowing: streams/rows/windows.py */

/* If windows outnumber rows by more than this, most are empty. Fall back to Python, which skips empty
   windows. */
enum { EXTRA_WINDOWS_MAX = 1024 };

typedef struct {
    int64_t first, last; /* the numbers of the windows that contain a row; last < first if there are none */
} Span;

typedef struct {
    int64_t count, newest_ms, filled;
    PyObject **items; /* the write position in the column that is being filled */
} Window;

typedef struct {
    int64_t size, advance, grace, first; /* `first` is the start of the earliest window for any row */
    int64_t windows;
} Plan;

/* Compute each row's windows and each window's row count. Returns the number of late rows. */
static Py_ssize_t find_windows(const int64_t *times, Py_ssize_t count, int64_t now_ms, const Plan *plan, Span *spans, Window *windows) {
    Py_ssize_t late = 0;
    int64_t number = 0, start = plan->first; /* the last window that starts at or before the row's time */
    for (Py_ssize_t index = 0; index < count; index++) {
        int64_t time = times[index];
        if (time > now_ms) now_ms = time;
        if (time < start || time >= start + plan->advance) {
            number = (time - plan->first) / plan->advance;
            start = plan->first + number * plan->advance;
        }
        /* A window that starts at or before `before` is closed or does not contain the row. */
        int64_t closed = now_ms - plan->size - plan->grace, before = time - plan->size;
        if (closed > before) before = closed;
        int64_t first = number + 1;
        for (int64_t at = start; first > 0 && at > before; at -= plan->advance) {
            first--;
            windows[first].count++;
            if (time > windows[first].newest_ms) windows[first].newest_ms = time;
        }
        spans[index] = (Span){first, number};
        late += first > number;
    }
    return late;
}

/* Return (start, newest, columns) for each non-empty window. The column lists are not filled yet. */
static PyObject *new_groups(const Plan *plan, const Window *windows, Py_ssize_t columns) {
    PyObject *groups = PyList_New(0);
    for (int64_t number = 0; groups != NULL && number < plan->windows; number++) {
        if (!windows[number].count) continue;
        PyObject *lists = PyList_New(columns);
        for (Py_ssize_t column = 0; lists != NULL && column < columns; column++) {
            PyObject *list = PyList_New(windows[number].count);
            if (list == NULL)
                Py_CLEAR(lists);
            else
                PyList_SET_ITEM(lists, column, list);
        }
        PyObject *group = lists == NULL ? NULL
                                        : Py_BuildValue("LLN", (long long)(plan->first + number * plan->advance),
                                                        (long long)windows[number].newest_ms, lists);
        if (group == NULL || PyList_Append(groups, group) < 0) Py_CLEAR(groups);
        Py_XDECREF(group);
    }
    return groups;
}

static void fill(PyObject *groups, PyObject *column, Py_ssize_t number, const Span *spans, Py_ssize_t count, const Plan *plan,
                 Window *windows) {
    Py_ssize_t group = 0;
    for (int64_t window = 0; window < plan->windows; window++) {
        if (!windows[window].count) continue;
        PyObject *lists = PyTuple_GET_ITEM(PyList_GET_ITEM(groups, group++), 2);
        windows[window].items = ((PyListObject *)PyList_GET_ITEM(lists, number))->ob_item;
    }
    for (Py_ssize_t index = 0; index < count; index++)
        for (int64_t window = spans[index].first; window <= spans[index].last; window++)
            *windows[window].items++ = Py_NewRef(PyList_GET_ITEM(column, index));
}

static int are_columns(PyObject *columns, Py_ssize_t count) {
    for (Py_ssize_t column = 0; column < PyList_GET_SIZE(columns); column++)
        if (!PyList_CheckExact(PyList_GET_ITEM(columns, column)) || PyList_GET_SIZE(PyList_GET_ITEM(columns, column)) != count)
            return 0;
    return 1;
}

/* Read the timestamps and find their minimum and maximum. Returns 0 if one is not an int, is negative or is
   too large. */
static int read_times(PyObject *timestamps, int64_t *times, int64_t *lowest, int64_t *highest) {
    *lowest = INT64_MAX;
    *highest = -1;
    for (Py_ssize_t index = 0; index < PyList_GET_SIZE(timestamps); index++) {
        PyObject *item = PyList_GET_ITEM(timestamps, index);
        int overflow = 0;
        int64_t time = PyLong_CheckExact(item) ? PyLong_AsLongLongAndOverflow(item, &overflow) : -1;
        if (overflow || time < 0 || time > INT64_MAX / 4) return 0;
        times[index] = time;
        if (time < *lowest) *lowest = time;
        if (time > *highest) *highest = time;
    }
    return 1;
}

static PyObject *late_rows(const Span *spans, Py_ssize_t count, Py_ssize_t late) {
    PyObject *found = PyList_New(late);
    Py_ssize_t at = 0;
    for (Py_ssize_t index = 0; found != NULL && at < late && index < count; index++) {
        if (spans[index].first <= spans[index].last) continue;
        PyObject *number = PyLong_FromSsize_t(index);
        if (number == NULL)
            Py_CLEAR(found);
        else
            PyList_SET_ITEM(found, at++, number);
    }
    return found;
}

/* Run `share_out` on validated arguments. Returns NULL without an error to fall back to Python. */
static PyObject *split_into_windows(PyObject *columns, const int64_t *times, Py_ssize_t count, int64_t now_ms, int64_t highest,
                            const Plan *plan) {
    PyObject *groups = NULL, *late = NULL;
    Span *spans = PyMem_Calloc((size_t)count, sizeof(Span));
    Window *windows = PyMem_Calloc((size_t)plan->windows, sizeof(Window));
    if (spans == NULL || windows == NULL) {
        PyErr_NoMemory();
    } else {
        late = late_rows(spans, count, find_windows(times, count, now_ms, plan, spans, windows));
        Py_ssize_t width = PyList_GET_SIZE(columns);
        groups = late == NULL ? NULL : new_groups(plan, windows, width);
        if (groups != NULL && (PyList_GET_SIZE(columns) != width || !are_columns(columns, count))) Py_CLEAR(groups);
        for (Py_ssize_t column = 0; groups != NULL && column < PyList_GET_SIZE(columns); column++)
            fill(groups, PyList_GET_ITEM(columns, column), column, spans, count, plan, windows);
    }
    PyMem_Free(spans);
    PyMem_Free(windows);
    if (groups != NULL) return Py_BuildValue("NLN", groups, (long long)(highest > now_ms ? highest : now_ms), late);
    Py_XDECREF(late);
    return NULL;
}

PyDoc_STRVAR(share_out_doc,
             "share_out(timestamps, columns, now_ms, size_ms, advance_ms, grace_ms)\n"
             "    -> ([(start_ms, newest_ms, columns), ...], now_ms, late) | None\n\n"
             "Assign rows to time windows. Also return the new stream time and the indexes of the late rows.");

static PyObject *share_out(PyObject *module, PyObject *const *args, Py_ssize_t nargs) {
    (void)module;
    if (nargs != 6) return PyErr_Format(PyExc_TypeError, "share_out() takes 6 arguments");
    RETURN_NONE_UNLESS(PyList_CheckExact(args[0]) && PyList_CheckExact(args[1]));
    int64_t now_ms = PyLong_AsLongLong(args[2]), lowest, highest;
    Plan plan = {PyLong_AsLongLong(args[3]), PyLong_AsLongLong(args[4]), PyLong_AsLongLong(args[5]), 0, 0};
    if (PyErr_Occurred()) return NULL;
    Py_ssize_t count = PyList_GET_SIZE(args[0]);
    RETURN_NONE_UNLESS(count && are_columns(args[1], count) && now_ms < INT64_MAX / 4);
    RETURN_NONE_UNLESS(0 < plan.advance && plan.advance <= plan.size && plan.size < INT64_MAX / 4);
    RETURN_NONE_UNLESS(0 <= plan.grace && plan.grace < INT64_MAX / 4);
    int64_t *times = PyMem_Malloc((size_t)count * sizeof(int64_t));
    if (times == NULL) return PyErr_NoMemory();
    PyObject *found = NULL;
    if (read_times(args[0], times, &lowest, &highest)) {
        int64_t before = lowest - plan.size; /* only windows that start later contain `lowest` */
        plan.first = before < 0 ? 0 : (before / plan.advance + 1) * plan.advance;
        plan.windows = (highest - plan.first) / plan.advance + 1;
        int64_t newest = highest > now_ms ? highest : now_ms, end = plan.first + plan.size;
        /* Shortcut if all rows are in one window. */
        if (plan.advance == plan.size && highest < end && end + plan.grace > newest)
            found = Py_BuildValue("[(LLO)]L[]", (long long)plan.first, (long long)highest, args[1], (long long)newest);
        else if (plan.windows <= count + EXTRA_WINDOWS_MAX)
            found = split_into_windows(args[1], times, count, now_ms, highest, &plan);
    }
    PyMem_Free(times);
    if (found != NULL || PyErr_Occurred()) return found;
    Py_RETURN_NONE;
}

/* ---------------------------------------------------------------- any column: columns.py */

PyDoc_STRVAR(joined_doc,
             "joined(lists) -> list | None\n\n"
             "Concatenate lists by moving their elements, which leaves them empty.");

/* Return the total length of the lists, or -1 if an item is not a list. */
static Py_ssize_t count_all(PyObject *lists) {
    Py_ssize_t count = 0;
    for (Py_ssize_t index = 0; index < PyList_GET_SIZE(lists); index++) {
        PyObject *list = PyList_GET_ITEM(lists, index);
        if (!PyList_CheckExact(list)) return -1;
        count += PyList_GET_SIZE(list);
    }
    return count;
}

static PyObject *joined(PyObject *module, PyObject *lists) {
    (void)module;
    RETURN_NONE_UNLESS(PyList_CheckExact(lists));
    Py_ssize_t count = count_all(lists), filled = 0;
    RETURN_NONE_UNLESS(count >= 0);
    PyObject *found = PyList_New(count);
    if (found == NULL) return NULL;
    if (count_all(lists) != count) {
        Py_DECREF(found);
        Py_RETURN_NONE;
    }
    /* Move the references, which avoids touching the elements. */
    for (Py_ssize_t index = 0; index < PyList_GET_SIZE(lists); index++) {
        PyListObject *list = (PyListObject *)PyList_GET_ITEM(lists, index);
        Py_ssize_t size = Py_SIZE(list);
        if (size) memcpy(((PyListObject *)found)->ob_item + filled, list->ob_item, (size_t)size * sizeof(PyObject *));
        Py_SET_SIZE(list, 0);
        filled += size;
    }
    return found;
}

PyMethodDef column_functions[] = {
    {"decode_fields", (PyCFunction)(void (*)(void))decode_fields, METH_FASTCALL, decode_fields_doc},
    {"joined", joined, METH_O, joined_doc},
    {"share_out", (PyCFunction)(void (*)(void))share_out, METH_FASTCALL, share_out_doc},
    {NULL, NULL, 0, NULL},
};

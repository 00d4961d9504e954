/* Conversions of SQL timestamps, which are naive datetimes in UTC: sql/functions/timestamps.py. */
#include "speedups.h"

#include <datetime.h>

static const int64_t day_us = 86400000000, last_ms = 253402300799999;
/* Both conversions count days from 0000-03-01, so that a leap day is the last day of its year. */
enum { DAYS_BEFORE_1970 = 719468, DAYS_IN_400_YEARS = 146097 };

int prepare_timestamps(void) {
    if (PyDateTimeAPI == NULL) PyDateTime_IMPORT;
    return PyDateTimeAPI == NULL ? -1 : 0;
}

static inline int64_t microseconds_of(int year, int month, int day, int seconds, int microsecond) {
    year -= month <= 2;
    const int day_of_year = (153 * (month > 2 ? month - 3 : month + 9) + 2) / 5 + day - 1;
    const int64_t days = year * 365 + year / 4 - year / 100 + year / 400 + day_of_year - DAYS_BEFORE_1970;
    return days * day_us + seconds * (int64_t)1000000 + microsecond;
}

/* Return the value of `count` digits, or -1 if there is another character among them. */
static inline int digits(const unsigned char *at, int count) {
    int value = 0;
    for (; count; count--, at++) {
        if (*at < '0' || *at > '9') return -1;
        value = value * 10 + (*at - '0');
    }
    return value;
}

int64_t parse_timestamp(const unsigned char *at, Py_ssize_t size) {
    static const int month_days[] = {0, 31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    static const int scales[] = {0, 100000, 10000, 1000, 100, 10, 1};
    if (size > 19 && at[size - 1] == 'Z') size--;
    if (size < 19 || at[4] != '-' || at[7] != '-' || (at[10] != 'T' && at[10] != ' ') || at[13] != ':' || at[16] != ':') return -1;
    const int year = digits(at, 4), month = digits(at + 5, 2), day = digits(at + 8, 2);
    const int hour = digits(at + 11, 2), minute = digits(at + 14, 2), second = digits(at + 17, 2);
    if (year < 1970 || month < 1 || month > 12 || day < 1 || day > month_days[month]) return -1;
    if (month == 2 && day == 29 && (year % 4 || (year % 100 == 0 && year % 400))) return -1;
    if (hour < 0 || hour > 23 || minute < 0 || minute > 59 || second < 0 || second > 59) return -1;
    int fraction = 0;
    if (size > 19) {
        if (at[19] != '.' || size == 20 || size > 29 || (fraction = digits(at + 20, (int)size - 20)) < 0) return -1;
        fraction = size <= 26 ? fraction * scales[size - 20] : digits(at + 20, 6);
    }
    return microseconds_of(year, month, day, hour * 3600 + minute * 60 + second, fraction);
}

int64_t microseconds_of_ms(int64_t ms) { return ms < 0 || ms > last_ms ? -1 : ms * 1000; }

int64_t timestamp_of_ms(PyObject *integer) {
    int overflow;
    const long long ms = PyLong_AsLongLongAndOverflow(integer, &overflow);
    return overflow ? -1 : microseconds_of_ms(ms);
}

PyObject *new_timestamp(int64_t microseconds, int fold) {
    const int days = (int)(microseconds / day_us) + DAYS_BEFORE_1970, seconds = (int)(microseconds % day_us / 1000000);
    const int day_of_era = days % DAYS_IN_400_YEARS;
    const int year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36524 - day_of_era / 146096) / 365;
    const int day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    const int from_march = (5 * day_of_year + 2) / 153, month = from_march < 10 ? from_march + 3 : from_march - 9;
    return PyDateTime_FromDateAndTimeAndFold(days / DAYS_IN_400_YEARS * 400 + year_of_era + (month <= 2), month,
                                             day_of_year - (153 * from_march + 2) / 5 + 1, seconds / 3600, seconds / 60 % 60,
                                             seconds % 60, (int)(microseconds % 1000000), fold);
}

/* Returns NULL without an error if the value is not a time from 1970 to 9999. */
static inline PyObject *milliseconds_of(PyObject *value) {
    if (PyLong_CheckExact(value)) return timestamp_of_ms(value) < 0 ? NULL : Py_NewRef(value);
    if (!PyDateTime_CheckExact(value) || PyDateTime_DATE_GET_TZINFO(value) != Py_None || PyDateTime_GET_YEAR(value) < 1970) return NULL;
    const int seconds = PyDateTime_DATE_GET_HOUR(value) * 3600 + PyDateTime_DATE_GET_MINUTE(value) * 60 + PyDateTime_DATE_GET_SECOND(value);
    return PyLong_FromLongLong(microseconds_of(PyDateTime_GET_YEAR(value), PyDateTime_GET_MONTH(value), PyDateTime_GET_DAY(value),
                                               seconds, PyDateTime_DATE_GET_MICROSECOND(value)) / 1000);
}

PyDoc_STRVAR(epoch_ms_doc,
             "epoch_ms(column) -> list | None\n\n"
             "Convert a list of naive datetimes or integers, all from 1970 to 9999, to milliseconds since the epoch.");

static PyObject *epoch_ms(PyObject *module, PyObject *column) {
    (void)module;
    RETURN_NONE_UNLESS(PyList_CheckExact(column));
    if (prepare_timestamps() < 0) return NULL;
    /* Allocate first, because a garbage collection could change the list. Creating integers does not start one. */
    const Py_ssize_t count = PyList_GET_SIZE(column);
    PyObject *results = PyList_New(count), *result = Py_None;
    if (results == NULL) return NULL;
    if (count != PyList_GET_SIZE(column)) result = NULL;
    for (Py_ssize_t row = 0; result != NULL && row < count; row++) {
        PyObject *value = PyList_GET_ITEM(column, row);
        result = row && value == PyList_GET_ITEM(column, row - 1) ? Py_NewRef(result) : milliseconds_of(value);
        PyList_SET_ITEM(results, row, result);
    }
    if (result != NULL) return results;
    Py_DECREF(results);
    if (PyErr_Occurred()) return NULL;
    Py_RETURN_NONE;
}

PyDoc_STRVAR(has_folds_doc,
             "has_folds(column) -> bool | None\n\n"
             "Return whether a list of datetimes and None has one with fold=1; see sql/functions/zone_marks.py.");

static PyObject *has_folds(PyObject *module, PyObject *column) {
    (void)module;
    RETURN_NONE_UNLESS(PyList_CheckExact(column));
    if (prepare_timestamps() < 0) return NULL;
    for (Py_ssize_t row = 0; row < PyList_GET_SIZE(column); row++) {
        PyObject *value = PyList_GET_ITEM(column, row);
        if (value == Py_None) continue;
        RETURN_NONE_UNLESS(PyDateTime_CheckExact(value));
        if (PyDateTime_DATE_GET_FOLD(value)) Py_RETURN_TRUE;
    }
    Py_RETURN_FALSE;
}

PyMethodDef timestamp_functions[] = {
    {"has_folds", has_folds, METH_O, has_folds_doc},
    {"epoch_ms", epoch_ms, METH_O, epoch_ms_doc},
    {NULL, NULL, 0, NULL},
};

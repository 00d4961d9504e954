/* Sync parts of a file, and start a sync early. Python's `mmap.flush` would hold the GIL meanwhile, and `os`
   has no `sync_file_range`. */
#include "speedups.h"

#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { SLACK_SYNCS = 16 }; /* how far the syncs may fall behind, so that one slow sync does not end the attempt */
enum { WRITE_AHEAD_RANGES = 8 }; /* more would delay single commits by milliseconds */

typedef struct {
    int64_t start, end;
} Range;

#ifdef __linux__
static double monotonic_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec * 1e6 + (double)now.tv_nsec / 1e3;
}

/* Queue the ranges' writes together, which keeps the disk busy for less time than one write per sync. This is
   only a hint. The flags that wait must not be used: they would consume an error that the sync has to report. */
static void start_writing(int descriptor, const Range *ranges, Py_ssize_t count) {
    for (Py_ssize_t index = 0; index < count; index++)
        sync_file_range(descriptor, ranges[index].start, ranges[index].end - ranges[index].start, SYNC_FILE_RANGE_WRITE);
}

/* Return the number of ranges that were synced, or a negative error number.

   Linux implements msync as the file system's fdatasync of a range, so it also covers data from write(). It
   silently skips the mapping of a read-only descriptor, which PROT_WRITE therefore rules out. */
static Py_ssize_t sync_each(int descriptor, const Range *ranges, Py_ssize_t count, double pace_us) {
    int64_t size = 0, page_bytes = sysconf(_SC_PAGESIZE);
    for (Py_ssize_t index = 0; index < count; index++) size = Py_MAX(size, ranges[index].end);
    if (size > PY_SSIZE_T_MAX) return 0;
    char *mapping = mmap(NULL, (size_t)size, PROT_READ | PROT_WRITE, MAP_SHARED, descriptor, 0);
    if (mapping == MAP_FAILED) return 0;
    Py_ssize_t done = 0;
    double begun_us = monotonic_us();
    while (0 <= done && done < count && monotonic_us() - begun_us < (double)(done + SLACK_SYNCS) * pace_us) {
        if (done % WRITE_AHEAD_RANGES == 0) start_writing(descriptor, ranges + done, Py_MIN(WRITE_AHEAD_RANGES, count - done));
        int64_t start = ranges[done].start - ranges[done].start % page_bytes;
        done = msync(mapping + start, (size_t)(ranges[done].end - start), MS_SYNC) < 0 ? -errno : done + 1;
    }
    munmap(mapping, (size_t)size);
    return done;
}
#else
/* On macOS, msync does not flush the disk's cache. */
static Py_ssize_t sync_each(int descriptor, const Range *ranges, Py_ssize_t count, double pace_us) {
    (void)descriptor, (void)ranges, (void)count, (void)pace_us;
    return 0;
}
#endif

PyDoc_STRVAR(sync_ranges_doc,
             "sync_ranges(descriptor, ranges, pace_us) -> bool\n\n"
             "Like `os.fdatasync`, but only for some bytes of a file that is open for reading and writing. `ranges` is\n"
             "a buffer of 64-bit starts and ends, in pairs. Returns False if this system cannot sync them, or if the\n"
             "syncs take longer than `pace_us` each. Raises OSError if one fails.");

static PyObject *sync_ranges(PyObject *module, PyObject *args) {
    (void)module;
    int descriptor;
    Py_buffer ranges;
    double pace_us;
    if (!PyArg_ParseTuple(args, "iy*d", &descriptor, &ranges, &pace_us)) return NULL;
    Py_ssize_t count = ranges.len / (Py_ssize_t)sizeof(Range), done;
    Py_BEGIN_ALLOW_THREADS
    done = sync_each(descriptor, ranges.buf, count, pace_us);
    Py_END_ALLOW_THREADS
    PyBuffer_Release(&ranges);
    if (done >= 0) return PyBool_FromLong(done == count);
    errno = (int)-done;
    return PyErr_SetFromErrno(PyExc_OSError);
}

PyDoc_STRVAR(start_writeback_doc,
             "start_writeback(descriptor)\n\n"
             "Ask the system to start writing a file's changed pages, without waiting. This makes nothing durable, but\n"
             "shortens the next sync, which also reports any error. Does nothing on systems other than Linux.");

static PyObject *start_writeback(PyObject *module, PyObject *descriptor) {
    (void)module;
    long number = PyLong_AsLong(descriptor);
    if (number == -1 && PyErr_Occurred()) return NULL;
#ifdef __linux__
    const Range whole_file = {0, 0};
    Py_BEGIN_ALLOW_THREADS
    start_writing((int)number, &whole_file, 1);
    Py_END_ALLOW_THREADS
#endif
    Py_RETURN_NONE;
}

PyMethodDef syncing_functions[] = {
    {"start_writeback", start_writeback, METH_O, start_writeback_doc},
    {"sync_ranges", sync_ranges, METH_VARARGS, sync_ranges_doc},
    {NULL, NULL, 0, NULL},
};

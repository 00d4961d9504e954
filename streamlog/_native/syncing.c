/* Sync part of a file, for storage/partial_sync.py. Python's `mmap.flush` would hold the GIL meanwhile. */
#include "speedups.h"

#include <errno.h>
#include <sys/mman.h>
#include <unistd.h>

PyDoc_STRVAR(sync_range_doc,
             "sync_range(descriptor, start, size) -> bool\n\n"
             "Like `os.fdatasync`, but only for a range of bytes. The file must be open for reading and writing.\n"
             "Returns False if that is not possible, and raises OSError if the sync fails.");

static PyObject *sync_range(PyObject *module, PyObject *args) {
    (void)module;
    int descriptor;
    long long start, size;
    if (!PyArg_ParseTuple(args, "iLL", &descriptor, &start, &size)) return NULL;
#ifdef __linux__
    /* Linux implements msync as the file system's fdatasync of a range, so it also covers data from write().
       It silently skips the mapping of a read-only descriptor, which PROT_WRITE therefore rules out. */
    long long padding = start % sysconf(_SC_PAGESIZE);
    size_t length = (size_t)(size + padding);
    int is_mapped, failure = 0;
    Py_BEGIN_ALLOW_THREADS
    void *mapping = mmap(NULL, length, PROT_READ | PROT_WRITE, MAP_SHARED, descriptor, (off_t)(start - padding));
    is_mapped = mapping != MAP_FAILED;
    if (is_mapped) {
        if (msync(mapping, length, MS_SYNC) < 0) failure = errno;
        munmap(mapping, length);
    }
    Py_END_ALLOW_THREADS
    if (!failure) return PyBool_FromLong(is_mapped);
    errno = failure;
    return PyErr_SetFromErrno(PyExc_OSError);
#else
    Py_RETURN_FALSE; /* on macOS, msync does not flush the disk's cache */
#endif
}

PyMethodDef syncing_functions[] = {
    {"sync_range", sync_range, METH_VARARGS, sync_range_doc},
    {NULL, NULL, 0, NULL},
};

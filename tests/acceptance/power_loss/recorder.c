/* An LD_PRELOAD library that records what a process does to the files below POWER_LOSS_ROOT.

   It appends entries to the file POWER_LOSS_JOURNAL. Each is four int64 values (kind, inode, number, size) followed by
   `size` bytes; journal.py reads them. Syncs are recorded and take a short time, but do not reach the disk. Writes
   through a memory map are not seen; only LMDB's lock file is written that way. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { CREATE = 1, MKDIR, RENAME, REMOVE, WRITE, WRITE_SYNCED, TRUNCATE, SYNC_BEGIN, SYNC_END };
enum { FDS = 4096 };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static const char *root;
static int journal = -1;
static int64_t inodes[FDS], syncs; /* inodes[fd] is 0 for a file that is not recorded */

__attribute__((constructor)) static void begin(void) {
    root = getenv("POWER_LOSS_ROOT");
    if (root) journal = syscall(SYS_openat, AT_FDCWD, getenv("POWER_LOSS_JOURNAL"), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
}

static int writes_left = -1;

/* Make the process kill itself after this many more writes. A kill from outside could separate a write from its entry. */
void kill_after(int writes) { writes_left = writes; }

static int is_below(const char *path) { return root && !strncmp(path, root, strlen(root)); }
static int64_t inode_of(int fd) { return fd >= 0 && fd < FDS ? inodes[fd] : 0; }

static void record(int64_t kind, int64_t inode, int64_t number, const void *bytes, int64_t size) {
    int64_t head[4] = {kind, inode, number, size};
    struct iovec parts[2] = {{head, sizeof head}, {(void *)bytes, size}};
    syscall(SYS_writev, journal, parts, 2);
}

static int open_file(const char *path, int flags, int mode) {
    if (!is_below(path)) return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    pthread_mutex_lock(&lock);
    struct stat found;
    int existed = !stat(path, &found), fd = syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    if (fd >= 0 && fd < FDS && !fstat(fd, &found)) {
        inodes[fd] = found.st_ino;
        if (!existed) record(CREATE, found.st_ino, 0, path, strlen(path));
        else if (flags & O_TRUNC) record(TRUNCATE, found.st_ino, 0, "", 0);
    }
    pthread_mutex_unlock(&lock);
    return fd;
}

#define OPEN(name)                                                \
    int name(const char *path, int flags, ...) {                  \
        va_list more;                                             \
        va_start(more, flags);                                    \
        int mode = va_arg(more, int);                             \
        va_end(more);                                             \
        return open_file(path, flags, mode);                      \
    }
OPEN(open)
OPEN(open64)

int close(int fd) {
    if (inode_of(fd)) inodes[fd] = 0;
    return syscall(SYS_close, fd);
}

/* A negative `at` means the current file position. */
static ssize_t write_parts(int fd, const struct iovec *parts, int count, off_t at) {
    if (!inode_of(fd)) return at < 0 ? syscall(SYS_writev, fd, parts, count) : syscall(SYS_pwritev, fd, parts, count, at, 0);
    pthread_mutex_lock(&lock);
    ssize_t done = at < 0 ? syscall(SYS_writev, fd, parts, count) : syscall(SYS_pwritev, fd, parts, count, at, 0);
    if (at < 0) at = lseek(fd, 0, SEEK_CUR) - done;
    int kind = fcntl(fd, F_GETFL) & O_DSYNC ? WRITE_SYNCED : WRITE;
    for (ssize_t left = done; left > 0; parts++) {
        ssize_t size = (ssize_t)parts->iov_len < left ? (ssize_t)parts->iov_len : left;
        record(kind, inodes[fd], at, parts->iov_base, size);
        at += size, left -= size;
    }
    if (writes_left > 0 && --writes_left == 0) kill(getpid(), SIGKILL);
    pthread_mutex_unlock(&lock);
    return done;
}

ssize_t write(int fd, const void *bytes, size_t size) { return write_parts(fd, &(struct iovec){(void *)bytes, size}, 1, -1); }
ssize_t writev(int fd, const struct iovec *parts, int count) { return write_parts(fd, parts, count, -1); }
ssize_t pwrite(int fd, const void *bytes, size_t size, off_t at) { return write_parts(fd, &(struct iovec){(void *)bytes, size}, 1, at); }
ssize_t pwrite64(int fd, const void *bytes, size_t size, off64_t at) { return pwrite(fd, bytes, size, at); }
ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t at) { return write_parts(fd, parts, count, at); }
ssize_t pwritev64(int fd, const struct iovec *parts, int count, off64_t at) { return write_parts(fd, parts, count, at); }

int ftruncate(int fd, off_t size) {
    pthread_mutex_lock(&lock);
    int failed = syscall(SYS_ftruncate, fd, size);
    if (!failed && inode_of(fd)) record(TRUNCATE, inodes[fd], size, "", 0);
    pthread_mutex_unlock(&lock);
    return failed;
}
int ftruncate64(int fd, off64_t size) { return ftruncate(fd, size); }

/* `range` has the start and the end of the synced bytes, or is NULL for the whole file. */
static int sync_file(int64_t inode, const int64_t *range) {
    if (!inode) return 0;
    pthread_mutex_lock(&lock);
    int64_t number = (int64_t)getpid() << 32 | ++syncs;
    record(SYNC_BEGIN, inode, number, "", 0);
    pthread_mutex_unlock(&lock);
    usleep(200);
    pthread_mutex_lock(&lock);
    record(SYNC_END, inode, number, range, range ? 2 * sizeof *range : 0);
    pthread_mutex_unlock(&lock);
    return 0;
}
int fsync(int fd) { return sync_file(inode_of(fd), NULL); }
int fdatasync(int fd) { return fsync(fd); }

/* This thread's latest writable mapping of a recorded file. An msync of any other address makes nothing durable. */
static __thread struct { char *address; int64_t inode, start, size; } mapped;

void *mmap(void *hint, size_t size, int protection, int flags, int fd, off_t start) {
    void *address = (void *)syscall(SYS_mmap, hint, size, protection, flags, fd, start);
    if (inode_of(fd) && flags & MAP_SHARED && protection & PROT_WRITE)
        mapped.address = address, mapped.inode = inodes[fd], mapped.start = start, mapped.size = (int64_t)size;
    return address;
}
void *mmap64(void *hint, size_t size, int protection, int flags, int fd, off64_t start) { return mmap(hint, size, protection, flags, fd, start); }

int msync(void *address, size_t size, int flags) {
    int64_t at = (char *)address - mapped.address;
    if (at < 0 || at + (int64_t)size > mapped.size || !(flags & MS_SYNC)) return 0;
    return sync_file(mapped.inode, (int64_t[]){mapped.start + at, mapped.start + at + (int64_t)size});
}

int mkdir(const char *path, mode_t mode) {
    pthread_mutex_lock(&lock);
    struct stat found;
    int failed = syscall(SYS_mkdirat, AT_FDCWD, path, mode);
    if (!failed && is_below(path) && !stat(path, &found)) record(MKDIR, found.st_ino, 0, path, strlen(path));
    pthread_mutex_unlock(&lock);
    return failed;
}

int rename(const char *from, const char *to) {
    char both[2 * PATH_MAX];
    pthread_mutex_lock(&lock);
    int failed = renameat(AT_FDCWD, from, AT_FDCWD, to);
    if (!failed && is_below(from)) record(RENAME, 0, 0, both, snprintf(both, sizeof both, "%s\n%s", from, to));
    pthread_mutex_unlock(&lock);
    return failed;
}

static int remove_name(const char *path, int flags) {
    pthread_mutex_lock(&lock);
    int failed = syscall(SYS_unlinkat, AT_FDCWD, path, flags);
    if (!failed && is_below(path)) record(REMOVE, 0, 0, path, strlen(path));
    pthread_mutex_unlock(&lock);
    return failed;
}
int unlink(const char *path) { return remove_name(path, 0); }
int rmdir(const char *path) { return remove_name(path, AT_REMOVEDIR); }

/* An LD_PRELOAD library that fails the nth write, sync or allocation below a folder named `data`.

   It models Linux's page cache. The file `pages/INODE` has a byte for each page: 'd' if it is dirty, and 'l' if a
   failed sync has marked it clean without writing it. `disk/INODE` has the synced pages. No sync reaches a disk. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { PAGE = 4096 };
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int is_on, is_permanent, error_number;
static long calls, failing_call;

void fail_call(long number, int permanently, int error) {
    is_on = 1, calls = 0, failing_call = number, is_permanent = permanently, error_number = error;
}
long count_calls(void) { return calls; }

static int fails(void) {
    long call = __atomic_add_fetch(&calls, 1, __ATOMIC_SEQ_CST);
    if (call != failing_call && !(is_permanent && call > failing_call)) return 0;
    errno = error_number;
    return 1;
}

static int is_watched(int fd) {
    char link[64], path[4096] = "";
    sprintf(link, "/proc/self/fd/%d", fd);
    return is_on && readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/data") != NULL;
}

static int open_model(const char *folder, const struct stat *file) {
    char path[64];
    sprintf(path, "%s/%lu", folder, (unsigned long)file->st_ino);
    return open(path, O_RDWR | O_CREAT, 0600);
}

static int sync_range(int fd, off_t start, off_t end, int is_failing) {
    struct stat file;
    char state, bytes[PAGE], link[64];
    if (!fstat(fd, &file) && S_ISREG(file.st_mode)) {
        sprintf(link, "/proc/self/fd/%d", fd);
        pthread_mutex_lock(&lock);
        int pages = open_model("pages", &file), disk = open_model("disk", &file), cached = open(link, O_RDONLY);
        for (off_t page = start / PAGE; page * PAGE < end && pread(pages, &state, 1, page) == 1; page++) {
            if (state != 'd') continue;
            if (!is_failing) syscall(SYS_pwrite64, disk, bytes, pread(cached, bytes, PAGE, page * PAGE), page * PAGE);
            syscall(SYS_pwrite64, pages, is_failing ? "l" : "c", 1, page);
        }
        close(pages), close(disk), close(cached);
        pthread_mutex_unlock(&lock);
    }
    return is_failing ? (errno = error_number, -1) : 0;
}

/* A negative `at` means the current file position. */
static ssize_t write_parts(int fd, const struct iovec *parts, int count, off_t at) {
    int watched = is_watched(fd);
    if (watched && fails()) return -1;
    ssize_t size = at < 0 ? syscall(SYS_writev, fd, parts, count) : syscall(SYS_pwritev, fd, parts, count, at, 0);
    struct stat file;
    if (!watched || size <= 0 || fstat(fd, &file)) return size;
    if (at < 0) at = lseek(fd, 0, SEEK_CUR) - size;
    pthread_mutex_lock(&lock);
    int pages = open_model("pages", &file);
    for (off_t page = at / PAGE; page * PAGE < at + size; page++) syscall(SYS_pwrite64, pages, "d", 1, page);
    close(pages);
    pthread_mutex_unlock(&lock);
    if (fcntl(fd, F_GETFL) & O_DSYNC) sync_range(fd, at, at + size, 0);
    return size;
}

ssize_t write(int fd, const void *bytes, size_t size) { return write_parts(fd, &(struct iovec){(void *)bytes, size}, 1, -1); }
ssize_t writev(int fd, const struct iovec *parts, int count) { return write_parts(fd, parts, count, -1); }
ssize_t pwrite(int fd, const void *bytes, size_t size, off_t at) { return write_parts(fd, &(struct iovec){(void *)bytes, size}, 1, at); }
ssize_t pwrite64(int fd, const void *bytes, size_t size, off64_t at) { return pwrite(fd, bytes, size, at); }
ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t at) { return write_parts(fd, parts, count, at); }
ssize_t pwritev64(int fd, const struct iovec *parts, int count, off64_t at) { return write_parts(fd, parts, count, at); }

int fsync(int fd) { return is_watched(fd) ? sync_range(fd, 0, (off_t)1 << 40, fails()) : 0; }
int fdatasync(int fd) { return fsync(fd); }

/* This thread's latest writable mapping, which a partial sync passes to msync. */
static __thread struct { char *address; int fd; off_t start; } mapped;

void *mmap(void *hint, size_t size, int protection, int flags, int fd, off_t start) {
    void *address = (void *)syscall(SYS_mmap, hint, size, protection, flags, fd, start);
    if (fd >= 0 && flags & MAP_SHARED && protection & PROT_WRITE) mapped.address = address, mapped.fd = fd, mapped.start = start;
    return address;
}
void *mmap64(void *hint, size_t size, int protection, int flags, int fd, off64_t start) { return mmap(hint, size, protection, flags, fd, start); }

int msync(void *address, size_t size, int flags) {
    off_t at = mapped.start + ((char *)address - mapped.address);
    return flags & MS_SYNC && is_watched(mapped.fd) ? sync_range(mapped.fd, at, at + (off_t)size, fails()) : 0;
}

int ftruncate(int fd, off_t size) { return is_watched(fd) && fails() ? -1 : syscall(SYS_ftruncate, fd, size); }
int ftruncate64(int fd, off64_t size) { return ftruncate(fd, size); }
int posix_fallocate(int fd, off_t at, off_t size) {
    return (is_watched(fd) && fails()) || syscall(SYS_fallocate, fd, 0, at, size) ? errno : 0;
}
int posix_fallocate64(int fd, off64_t at, off64_t size) { return posix_fallocate(fd, at, size); }
int mkdir(const char *path, mode_t mode) {
    return is_on && strstr(path, "/data") && fails() ? -1 : syscall(SYS_mkdirat, AT_FDCWD, path, mode);
}

/* A library for LD_PRELOAD that adds 1 ms to every sync, like a disk whose cache is not battery-backed. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

static int after_delay(long call, long first, long second, long third) {
    usleep(1000);
    return (int)syscall(call, first, second, third);
}

int fsync(int descriptor) { return after_delay(SYS_fsync, descriptor, 0, 0); }
int fdatasync(int descriptor) { return after_delay(SYS_fdatasync, descriptor, 0, 0); }
int msync(void *start, size_t size, int flags) { return after_delay(SYS_msync, (long)start, (long)size, flags); }

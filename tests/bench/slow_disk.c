// Makes the disk of a process as slow as a cloud volume: each fsync or synchronous write takes 1 ms longer, and at most 3,000 begin in a second.
// Load it with LD_PRELOAD. A real volume counts each write that an fsync causes, so it is slower still.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const int64_t SECOND_NS = 1000000000, LATENCY_NS = 1000000, OPERATIONS_PER_SECOND = 3000;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int64_t next_turn_ns;

static void wait_for_device(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    int64_t now = time.tv_sec * SECOND_NS + time.tv_nsec;
    pthread_mutex_lock(&lock);
    int64_t turn = next_turn_ns > now ? next_turn_ns : now;
    next_turn_ns = turn + SECOND_NS / OPERATIONS_PER_SECOND;
    pthread_mutex_unlock(&lock);
    time = (struct timespec){(turn + LATENCY_NS) / SECOND_NS, (turn + LATENCY_NS) % SECOND_NS};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, NULL) == EINTR) {}
}

int fsync(int file) {
    wait_for_device();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    wait_for_device();
    return syscall(SYS_fdatasync, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    if (fcntl(file, F_GETFL) & O_DSYNC) wait_for_device();
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

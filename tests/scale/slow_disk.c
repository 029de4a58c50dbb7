// Makes the disk of a process as slow as a cloud volume: each fsync or synchronous write takes 1 ms longer, and at
// most 3,000 begin in a second. Load it with LD_PRELOAD. A real volume counts each write that an fsync causes, so it is
// slower still. SLOW_DISK_LATENCY_MS sets another latency. If SLOW_DISK_COUNT names a file, each of these operations
// appends a byte to it.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const int64_t SECOND_NS = 1000000000, OPERATIONS_PER_SECOND = 3000;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int64_t next_turn_ns, latency_ns = 1000000;
static int count_file = -1;

__attribute__((constructor)) static void configure(void) {
    const char *latency_ms = getenv("SLOW_DISK_LATENCY_MS"), *count = getenv("SLOW_DISK_COUNT");
    if (latency_ms) latency_ns = atoll(latency_ms) * 1000000;
    if (count) count_file = open(count, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644);
}

static void wait_for_device(void) {
    if (count_file >= 0 && write(count_file, ".", 1) != 1) abort();
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    int64_t now = time.tv_sec * SECOND_NS + time.tv_nsec;
    pthread_mutex_lock(&lock);
    int64_t turn = next_turn_ns > now ? next_turn_ns : now;
    next_turn_ns = turn + SECOND_NS / OPERATIONS_PER_SECOND;
    pthread_mutex_unlock(&lock);
    time = (struct timespec){(turn + latency_ns) / SECOND_NS, (turn + latency_ns) % SECOND_NS};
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

int syncfs(int file) {
    wait_for_device();
    return syscall(SYS_syncfs, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    if (fcntl(file, F_GETFL) & O_DSYNC) wait_for_device();
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

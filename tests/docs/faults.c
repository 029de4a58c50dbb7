// Faults of a machine, for the incidents of runbooks.py. Load it with LD_PRELOAD. Each fault lasts while the working
// directory has a file with its name.
#define _GNU_SOURCE
#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int has_fault(const char *name) {
    int saved = errno, found = access(name, F_OK) == 0;
    errno = saved;
    return found;
}

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    if (!has_fault("no-network")) return syscall(SYS_connect, socket, address, length);
    errno = ENETUNREACH;
    return -1;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME && has_fault("clock-360-days-behind")) time->tv_sec -= 360 * 86400;
    return result;
}

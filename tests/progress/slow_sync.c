// Delays each fsync and synchronous write by the milliseconds in the file `sync-delay-ms`, once the working directory
// has that file. Load it with LD_PRELOAD.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay(void) {
    FILE *file = fopen("sync-delay-ms", "r");
    if (!file) return;
    unsigned ms;
    if (fscanf(file, "%u", &ms) == 1) usleep(ms * 1000);
    fclose(file);
}

int fsync(int file) {
    delay();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay();
    return syscall(SYS_fdatasync, file);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    if (fcntl(file, F_GETFL) & O_DSYNC) delay();
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

// Delays fsync and fdatasync by the milliseconds in the file DIRECTORY/PID, or else DIRECTORY/all.
// Removing the file ends the delay at once. See slow_disks.rs.

#include <stdio.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void delay(void) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%d", DIRECTORY, getpid());
    if (access(path, F_OK) != 0) snprintf(path, sizeof path, "%s/all", DIRECTORY);
    FILE *file = fopen(path, "re");
    long delay_ms = 0;
    if (!file) return;
    if (fscanf(file, "%ld", &delay_ms) != 1) delay_ms = 0;
    fclose(file);
    long end = now_us() + delay_ms * 1000, left;
    while ((left = end - now_us()) > 0 && access(path, F_OK) == 0) usleep(left < 5000 ? left : 5000);
}

int fsync(int descriptor) {
    delay();
    return syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    delay();
    return syscall(SYS_fdatasync, descriptor);
}

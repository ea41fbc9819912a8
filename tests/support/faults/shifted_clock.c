// A preloaded library that shifts the time of day of one process. clock.py builds and controls it.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

struct control {
    int64_t process, shift_s, was_read;
};

static volatile struct control *control;
static int (*real_clock_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void map_control_file(void) {
    int file = open(CONTROL_PATH, O_RDWR);
    void *page = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    control = page == MAP_FAILED ? NULL : page;
    close(file);
}

// gRPC gives the kernel deadlines as times of day. The kernel's clock is not shifted, so those
// waits would be wrong in a way that no real clock causes.
static int is_grpc(void *caller) {
    Dl_info found;
    return dladdr(caller, &found) && strstr(found.dli_fname, "cygrpc");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!real_clock_gettime) {
        real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    }
    int status = real_clock_gettime(clock, time);
    if (status == 0 && clock == CLOCK_REALTIME && control && control->process &&
        control->process == getpid() && !is_grpc(__builtin_return_address(0))) {
        time->tv_sec += control->shift_s;
        control->was_read = 1;
    }
    return status;
}

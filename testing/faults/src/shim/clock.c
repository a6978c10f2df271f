/* LD_PRELOAD library that shifts the wall clock of a process. Monotonic clocks are unaffected.
 *
 * CLOCK_OFFSET names a file whose first eight bytes are the offset in nanoseconds, as a signed
 * native-endian integer. The file is memory-mapped, so a new offset takes effect immediately.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static constexpr int64_t SECOND_NS = 1'000'000'000;

static const volatile int64_t *offset_ns;
static int (*real_clock_gettime)(clockid_t, struct timespec *);

[[gnu::constructor]] static void init() {
    real_clock_gettime = (typeof(real_clock_gettime))dlsym(RTLD_NEXT, "clock_gettime");
    const char *path = getenv("CLOCK_OFFSET");
    if (path == nullptr) return;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return;
    void *page = mmap(nullptr, sizeof *offset_ns, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
    if (page != MAP_FAILED) offset_ns = page;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (real_clock_gettime == nullptr) init();
    int result = real_clock_gettime(clock, now);
    if (result == 0 && offset_ns != nullptr &&
        (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        int64_t nanoseconds = now->tv_nsec + *offset_ns % SECOND_NS;
        now->tv_sec += *offset_ns / SECOND_NS;
        if (nanoseconds < 0) {
            nanoseconds += SECOND_NS;
            now->tv_sec -= 1;
        } else if (nanoseconds >= SECOND_NS) {
            nanoseconds -= SECOND_NS;
            now->tv_sec += 1;
        }
        now->tv_nsec = nanoseconds;
    }
    return result;
}

int gettimeofday(struct timeval *restrict now, [[maybe_unused]] void *restrict zone) {
    struct timespec precise;
    int result = clock_gettime(CLOCK_REALTIME, &precise);
    now->tv_sec = precise.tv_sec;
    now->tv_usec = precise.tv_nsec / 1000;
    return result;
}

time_t time(time_t *seconds) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (seconds != nullptr) *seconds = now.tv_sec;
    return now.tv_sec;
}

/* With this library in LD_PRELOAD, processes add the lengths of all large blocks that they copy or clear to the
   number in the file $LD_COUNTED_BYTES. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

enum { LARGE = 16 * 1024 };
static unsigned long *total;
static void *(*real_move)(void *, const void *, size_t);
static void *(*real_set)(void *, int, size_t);

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("LD_COUNTED_BYTES");
    int fd = path ? open(path, O_RDWR) : -1;
    if (fd < 0) return;
    void *mapped = mmap(NULL, sizeof *total, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped != MAP_FAILED) total = mapped;
    close(fd);
}

static void count(size_t length) {
    if (total && length >= LARGE) __atomic_fetch_add(total, length, __ATOMIC_RELAXED);
}

void *memmove(void *to, const void *from, size_t length) {
    if (!real_move) real_move = dlsym(RTLD_NEXT, "memmove");
    count(length);
    return real_move(to, from, length);
}

void *memcpy(void *to, const void *from, size_t length) { return memmove(to, from, length); }

void *memset(void *to, int byte, size_t length) {
    if (!real_set) real_set = dlsym(RTLD_NEXT, "memset");
    count(length);
    return real_set(to, byte, length);
}

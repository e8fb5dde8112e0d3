/*
 * copycount: a library for LD_PRELOAD that counts the bytes of memcpy, memmove and memset.
 *
 * All processes add to one 64-bit counter in the file $COPYCOUNT_FILE. Calls below 4 KiB are not counted, which
 * leaves out most moves of structures.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

/* glibc's own entry points, which need no dlsym. The compiler would turn their usual names back into ours. */
void *libc_memmove(void *, const void *, size_t, size_t) __asm__("__memmove_chk");
void *libc_memset(void *, int, size_t, size_t) __asm__("__memset_chk");

static uint64_t *counter;

__attribute__((constructor)) static void map_counter(void) {
    const char *path = getenv("COPYCOUNT_FILE");
    int fd = path ? open(path, O_RDWR) : -1;
    void *mapped = mmap(NULL, sizeof *counter, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED) abort();
    close(fd);
    counter = mapped;
}

static void count(size_t bytes) {
    if (counter && bytes >= 4096) __atomic_fetch_add(counter, bytes, __ATOMIC_RELAXED);
}

void *memmove(void *to, const void *from, size_t bytes) {
    count(bytes);
    return libc_memmove(to, from, bytes, bytes);
}

void *memcpy(void *to, const void *from, size_t bytes) {
    count(bytes);
    return libc_memmove(to, from, bytes, bytes);
}

void *memset(void *to, int value, size_t bytes) {
    count(bytes);
    return libc_memset(to, value, bytes, bytes);
}

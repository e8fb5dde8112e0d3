/*
 * pauses: how long a disk stood still.
 *
 *   pauses FILE
 *
 * Writes one block of FILE again and again, past all caches and durably. For each line on stdin it says on stdout, in
 * seconds, the longest time between the ends of two writes since it last said so. A write that hangs when it is asked is
 * waited for and counted. Exit status 1: a write failed.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define BLOCK 4096
/* Leaves the guest's only processor to the load. Each reported pause includes it. */
#define REST_MICROSECONDS 5000

static double now(void)
{
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

int main(int argc, char **argv)
{
    void *block = aligned_alloc(BLOCK, BLOCK);
    int file = argc == 2 ? open(argv[1], O_CREAT | O_WRONLY | O_DIRECT | O_DSYNC, 0600) : -1;
    if (!block || file < 0 || fcntl(STDIN_FILENO, F_SETFL, O_NONBLOCK) < 0) {
        perror("pauses FILE");
        return 1;
    }
    memset(block, 0x5a, BLOCK);
    double last = now(), longest = 0;
    for (;;) {
        if (pwrite(file, block, BLOCK, 0) != BLOCK) {
            perror("pauses: write");
            return 1;
        }
        double time = now();
        if (time - last > longest)
            longest = time - last;
        last = time;
        char line[64];
        if (read(STDIN_FILENO, line, sizeof line) > 0) {
            printf("%.3f\n", longest);
            fflush(stdout);
            longest = 0;
        }
        usleep(REST_MICROSECONDS);
    }
}

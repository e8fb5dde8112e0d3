/* Uses a POSIX lock on one file, which stays open. Any error ends the program.
 *
 *   locker append FILE NAME   appends "begin NAME N" and "end NAME N" under the lock, in a loop
 *   locker hold FILE NAME     the same, but never releases the lock
 *   locker steal FILE NAME    tries to take the lock, and fails if it gets it
 *
 * After each synced pair it prints "ack NAME N MILLISECONDS". */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static int lock(int file, int command, short type) {
    struct flock whole = {.l_type = type};
    return fcntl(file, command, &whole);
}

static void append(int file, const char *word, const char *name, long number) {
    if (dprintf(file, "%s %s %ld\n", word, name, number) < 0) err(1, "write");
    if (fsync(file) != 0) err(1, "fsync");
}

int main(int count, char **arguments) {
    if (count != 4) errx(2, "usage: locker append|hold|steal FILE NAME");
    const char *mode = arguments[1], *name = arguments[3];
    int file = open(arguments[2], O_WRONLY | O_CREAT | O_APPEND, 0666);
    if (file < 0) err(1, "open");
    setlinebuf(stdout);
    for (long number = 1;; number++) {
        if (strcmp(mode, "steal") == 0) {
            if (lock(file, F_SETLK, F_WRLCK) == 0) errx(1, "got a lock that another pod holds");
            if (errno != EAGAIN && errno != EACCES) err(1, "lock");
        } else {
            /* Polls, because a blocking request backs off for up to 30 s. */
            while ((number == 1 || strcmp(mode, "append") == 0) && lock(file, F_SETLK, F_WRLCK) != 0) {
                if (errno != EAGAIN && errno != EACCES) err(1, "lock");
                usleep(100000);
            }
            append(file, "begin", name, number);
            usleep(100000);
            append(file, "end", name, number);
            if (strcmp(mode, "append") == 0 && lock(file, F_SETLK, F_UNLCK) != 0) err(1, "unlock");
        }
        struct timespec now;
        clock_gettime(CLOCK_MONOTONIC, &now);
        printf("ack %s %ld %ld\n", name, number, now.tv_sec * 1000 + now.tv_nsec / 1000000);
        usleep(250000);
    }
}

// Preloaded into a pool: while the file $SLOW_FLUSH exists, every flush takes as many microseconds
// longer as the file has bytes.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd) {
  const char *path = getenv("SLOW_FLUSH");
  struct stat file;
  if (path && stat(path, &file) == 0) usleep(file.st_size);
  return syscall(SYS_fdatasync, fd);
}

// Preloaded into the simulator: derives getrandom() from SIM_SEED. That fixes hash map order,
// tokio's select!, Raft's election timeouts and all ids.
#include <stdlib.h>
#include <sys/random.h>

ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
  static int seeded;
  (void)flags;
  if (!seeded) {
    const char *seed = getenv("SIM_SEED");
    srand48(seed ? atol(seed) : 0);
    seeded = 1;
  }
  for (size_t at = 0; at < length; at++) ((unsigned char *)buffer)[at] = lrand48() >> 16;
  return length;
}

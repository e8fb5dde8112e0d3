/*
 * One iSCSI or NVMe/TCP session that survives the death of its target.
 *
 *   iscsi://HOST:PORT[,HOST:PORT]/IQN/LUN    tries the portals in turn (iscsi.c)
 *   nvme://HOST:PORT[,HOST:PORT]/NQN         keeps a controller on each (nvme.c)
 *
 * When a path is lost, every unanswered command on it comes back to its owner as IO_LOST. The connection is tried again
 * every RETRY_MS. Once a path works, on_ready is called, and the owner issues its commands again.
 */
#ifndef BALLAST_TESTS_INITIATOR_H
#define BALLAST_TESTS_INITIATOR_H

#include <poll.h>
#include <stddef.h>
#include <stdint.h>

#define SECTOR 512u
#define MS 1000000ull
#define MAX_PORTALS 2u
#define MAX_SESSION_FDS (2 * MAX_PORTALS)

enum io_kind { IO_READ, IO_WRITE, IO_UNMAP, IO_SYNC };
enum io_result { IO_GOOD, IO_LOST, IO_ERROR };

struct initiator;
struct io;
typedef void (*io_done)(struct io *io, enum io_result result);

/* One command. The owner fills the upper half and keeps it until `done` has been called. */
struct io {
	enum io_kind kind;
	uint64_t lba; /* in SECTORs */
	uint32_t sectors;
	bool fua;
	unsigned char *buffer;
	io_done done;
	void *owner;
	/* filled by initiator_submit */
	struct initiator *via;
	struct scsi_task *task;
	struct io *next;
	uint32_t range[4];
};

struct initiator {
	/* set by the caller before initiator_start */
	const char *url;
	const char *name; /* NULL: one made of the process id */
	void (*on_ready)(struct initiator *session, void *context); /* after every login or change of path */
	void *context;
	bool may_grow; /* a later login may find a larger capacity */

	/* to read */
	uint64_t capacity; /* in SECTORs; known after the first login */
	bool can_unmap;    /* unmapped blocks read back as zeroes */
	bool ready;
	uint64_t logins;
	uint64_t unit_attentions;
	char last_error[256];

	/* own */
	const struct protocol *protocol;
	char portal[MAX_PORTALS][256], target[256], own_name[128];
	unsigned portals;
	struct nvme *nvme;

	/* of iscsi.c */
	struct iscsi_context *iscsi;
	unsigned attempts;
	int lun;
	uint32_t isid;
	bool lost, connecting, tearing_down;
	struct io *outstanding; /* a list, oldest first */
	uint64_t try_at, deadline, last_answer, last_ping;
};

uint64_t now_ns(void);

/* Small deterministic generator (splitmix64). */
uint64_t random_next(uint64_t *state);

/* Bytes with an optional binary suffix: 4096, 4k, 1G. Ends the program on anything else. */
uint64_t parse_size(const char *text);

/* Parses the URL and logs in; waits at most `seconds`. False: last_error says why. */
bool initiator_start(struct initiator *session, double seconds);

/* Serves the session for at most `milliseconds`, waking early when `extra_fd` (-1: none) is readable. True: it is. */
bool initiator_poll(struct initiator *session, int extra_fd, int milliseconds);

/* The halves of initiator_poll, for several sessions. The first fills up to MAX_SESSION_FDS, and returns their number. */
unsigned initiator_prepare(struct initiator *session, struct pollfd *fds);
void initiator_serve(struct initiator *session, const struct pollfd *fds);

/* Sends a command of a ready session. Its end is reported through io->done, never from within this call. */
void initiator_submit(struct initiator *session, struct io *io);

/* Logs out when that is possible and frees the session. */
void initiator_stop(struct initiator *session);

/* The rest is for the protocols. */

#define RETRY_MS 20
#define LOGIN_MS 5000 /* a login that takes longer is given up and tried again */
#define DEAD_MS 15000 /* not one answer, not even to a ping: the connection is dead */

struct protocol {
	const char *name_type;
	bool (*start)(struct initiator *session, uint64_t seed); /* false: the URL is malformed */
	void (*submit)(struct initiator *session, struct io *io);
	unsigned (*prepare)(struct initiator *session, struct pollfd *fds);
	void (*serve)(struct initiator *session, const struct pollfd *fds);
	void (*stop)(struct initiator *session);
};
extern const struct protocol iscsi_protocol, nvme_protocol;

/* Ends the program if the blocks are not SECTORs, or the capacity has changed unexpectedly. */
void initiator_set_capacity(struct initiator *session, uint64_t blocks, uint32_t block_bytes);
void initiator_set_ready(struct initiator *session);

#endif

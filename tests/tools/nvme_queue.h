/*
 * One NVMe/TCP queue of a host (NVMe/TCP Transport 1.0), without digests. It never blocks.
 * A PDU that breaks the specification ends the program.
 */
#ifndef BALLAST_TESTS_NVME_QUEUE_H
#define BALLAST_TESTS_NVME_QUEUE_H

#include <netdb.h>
#include <poll.h>
#include <stddef.h>
#include <stdint.h>

static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "fields are used in the byte order of the wire");

#define QUEUE_ENTRIES 128u

struct command {
	uint32_t dword[16]; /* the submission entry; the queue adds the command id and the SGL */
	void *data;
	uint32_t length;
	bool writes;
	void *owner; /* not NULL */
	uint32_t moved;
};

struct queue {
	/* set before queue_open; `status` has the type and the code, without Do Not Retry */
	void (*done)(void *context, const struct command *command, unsigned status, uint32_t result);
	void *context;
	uint32_t capsule_bytes; /* the most data that a command may carry */

	/* to read */
	int fd; /* -1: closed */
	bool initialized; /* the ICResp has arrived */
	unsigned outstanding;
	struct command commands[QUEUE_ENTRIES]; /* by id; a free one has no owner */

	/* own */
	uint32_t max_h2c_bytes;
	unsigned next_id;
	struct pdu *output;
	size_t pdus, allocated, sent;
	unsigned char input[16384];
	size_t buffered;
	struct command *reading; /* it awaits the remaining `unread` bytes of a C2HData */
	uint32_t unread;
	bool completes;
};

/* Starts to connect. False: the connection was refused. */
bool queue_open(struct queue *queue, const struct addrinfo *address);

/* Drops the outstanding commands. */
void queue_close(struct queue *queue);

/* Needs an initialized queue with a free entry. */
void queue_submit(struct queue *queue, struct command command);

/* Sends what the socket takes, and returns what to wait for. */
struct pollfd queue_send(struct queue *queue);

/* Calls `done` for each completion, which must not close the queue. False: the connection is lost. */
bool queue_receive(struct queue *queue);

/* Ends the program with `violation` unless the condition holds. */
void nvme_require(bool condition, const char *violation);

/* A little-endian field of up to eight bytes. */
uint64_t nvme_field(const unsigned char *bytes, size_t offset, size_t length);

#endif

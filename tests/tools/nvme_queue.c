/* See nvme_queue.h. */
#include "nvme_queue.h"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/uio.h>
#include <unistd.h>

enum { IC_REQ, IC_RESP, C2H_TERM_REQ = 3, CAPSULE_CMD, CAPSULE_RESP, H2C_DATA, C2H_DATA, R2T = 9 };
enum { LAST_PDU = 4, SUCCESS = 8 };
enum { COMMON_BYTES = 8, HEADER_BYTES = 24, CAPSULE_BYTES = 72, IC_BYTES = 128 };
enum { USES_SGL = 1 << 14, SGL_IN_CAPSULE = 0x01 << 24, SGL_TRANSPORT = 0x5a << 24 };
#define PDUS_PER_SEND 64u

struct pdu {
	uint32_t header[IC_BYTES / 4];
	uint32_t header_length, length;
	void *data;
};

void nvme_require(bool condition, const char *violation)
{
	if (condition)
		return;
	fprintf(stderr, "NVMe/TCP: %s\n", violation);
	exit(1);
}

uint64_t nvme_field(const unsigned char *bytes, size_t offset, size_t length)
{
	uint64_t value = 0;

	memcpy(&value, bytes + offset, length);
	return value;
}

/* Appends a PDU to the output, and returns the part of its header after the common one. */
static uint32_t *append(struct queue *q, uint32_t type, uint32_t flags, uint32_t header_length, void *data, uint32_t length)
{
	uint32_t data_offset = length ? header_length : 0;

	if (q->pdus == q->allocated) {
		q->allocated += QUEUE_ENTRIES;
		q->output = realloc(q->output, q->allocated * sizeof *q->output);
		nvme_require(q->output, "out of memory");
	}
	q->output[q->pdus] = (struct pdu){
		{ type | flags << 8 | header_length << 16 | data_offset << 24, header_length + length }, header_length, length, data
	};
	return q->output[q->pdus++].header + COMMON_BYTES / 4;
}

bool queue_open(struct queue *q, const struct addrinfo *address)
{
	int on = 1;

	q->fd = socket(address->ai_family, SOCK_STREAM | SOCK_NONBLOCK, 0);
	nvme_require(q->fd >= 0, "cannot create a socket");
	setsockopt(q->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
	append(q, IC_REQ, 0, IC_BYTES, NULL, 0);
	return connect(q->fd, address->ai_addr, address->ai_addrlen) == 0 || errno == EINPROGRESS;
}

void queue_close(struct queue *q)
{
	if (q->fd >= 0)
		close(q->fd);
	free(q->output);
	*q = (struct queue){ .done = q->done, .context = q->context, .capsule_bytes = q->capsule_bytes, .fd = -1 };
}

void queue_submit(struct queue *q, struct command command)
{
	bool in_capsule = command.writes && command.length <= q->capsule_bytes;

	nvme_require(q->outstanding++ < QUEUE_ENTRIES, "the queue is full");
	do
		q->next_id = (q->next_id + 1) % QUEUE_ENTRIES;
	while (q->commands[q->next_id].owner);
	command.dword[0] |= USES_SGL | q->next_id << 16;
	command.dword[8] = command.length;
	command.dword[9] = in_capsule ? SGL_IN_CAPSULE : SGL_TRANSPORT;
	command.moved = in_capsule ? command.length : 0;
	q->commands[q->next_id] = command;
	memcpy(append(q, CAPSULE_CMD, 0, CAPSULE_BYTES, command.data, command.moved), command.dword, sizeof command.dword);
}

struct pollfd queue_send(struct queue *q)
{
	struct iovec parts[2 * PDUS_PER_SEND];
	size_t count = 0, skip = q->sent, done = 0;
	ssize_t sent;

	for (size_t i = 0; i < MIN(q->pdus, PDUS_PER_SEND); i++) {
		parts[count++] = (struct iovec){ q->output[i].header, q->output[i].header_length };
		parts[count++] = (struct iovec){ q->output[i].data, q->output[i].length };
	}
	for (size_t i = 0; i < count && skip; i++) {
		size_t bytes = MIN(skip, parts[i].iov_len);

		parts[i] = (struct iovec){ (char *)parts[i].iov_base + bytes, parts[i].iov_len - bytes };
		skip -= bytes;
	}
	/* After an error, queue_receive finds the connection closed. */
	sent = count ? sendmsg(q->fd, &(struct msghdr){ .msg_iov = parts, .msg_iovlen = count }, MSG_NOSIGNAL) : 0;
	if (sent > 0) {
		q->sent += (size_t)sent;
		for (; done < q->pdus && q->sent >= q->output[done].header_length + q->output[done].length; done++)
			q->sent -= q->output[done].header_length + q->output[done].length;
		q->pdus -= done;
		memmove(q->output, q->output + done, q->pdus * sizeof *q->output);
	}
	return (struct pollfd){ .fd = q->fd, .events = q->pdus ? POLLIN | POLLOUT : POLLIN };
}

static struct command *find(struct queue *q, uint64_t id)
{
	nvme_require(id < QUEUE_ENTRIES && q->commands[id].owner, "a PDU names no outstanding command");
	return &q->commands[id];
}

static void complete(struct queue *q, struct command *entry, unsigned status, uint32_t result)
{
	struct command command = *entry;

	nvme_require(status || command.moved == command.length, "a command succeeded without all its data");
	entry->owner = NULL;
	q->outstanding--;
	q->done(q->context, &command, status, result);
}

/* R2T and C2HData have the same fields. */
static void on_transfer(struct queue *q, const unsigned char *header)
{
	struct command *command = find(q, nvme_field(header, 8, 2));
	uint32_t offset = (uint32_t)nvme_field(header, 12, 4), length = (uint32_t)nvme_field(header, 16, 4);

	nvme_require(command->writes == (header[0] == R2T), "a transfer has the wrong direction");
	nvme_require(offset == command->moved && length && length <= command->length - offset, "a transfer is out of order");
	if (header[0] == C2H_DATA) {
		nvme_require(header[3] == HEADER_BYTES && nvme_field(header, 4, 4) == HEADER_BYTES + length,
			     "the lengths of a C2HData differ");
		nvme_require(!(header[1] & LAST_PDU) == (offset + length < command->length), "LAST_PDU is wrong");
		q->reading = command;
		q->unread = length;
		q->completes = header[1] & SUCCESS;
		return;
	}
	while (length) {
		uint32_t bytes = MIN(length, q->max_h2c_bytes), flags = bytes == length ? LAST_PDU : 0;
		uint32_t *fields = append(q, H2C_DATA, flags, HEADER_BYTES, (char *)command->data + command->moved, bytes);

		fields[0] = (uint32_t)nvme_field(header, 8, 4); /* the command id and the transfer tag */
		fields[1] = command->moved;
		fields[2] = bytes;
		command->moved += bytes;
		length -= bytes;
	}
}

static void on_header(struct queue *q, const unsigned char *header)
{
	nvme_require(header[0] != C2H_TERM_REQ, "the target reports a protocol error");
	nvme_require(q->initialized != (header[0] == IC_RESP), "only the first PDU must be an ICResp");
	nvme_require(header[2] == (q->initialized ? HEADER_BYTES : IC_BYTES), "a header has the wrong length");
	nvme_require(header[0] == C2H_DATA || nvme_field(header, 4, 4) == header[2], "a PDU has the wrong length");
	if (header[0] == IC_RESP) {
		nvme_require(nvme_field(header, 8, 4) == 0, "the target wants another version, alignment or digests");
		q->max_h2c_bytes = (uint32_t)nvme_field(header, 12, 4);
		nvme_require(q->max_h2c_bytes >= 4096, "MAXH2CDATA is too small");
		q->initialized = true;
	} else if (header[0] == CAPSULE_RESP) {
		unsigned status = nvme_field(header, 22, 2) >> 1 & 0x7ff;

		complete(q, find(q, nvme_field(header, 20, 2)), status, (uint32_t)nvme_field(header, 8, 4));
	} else {
		nvme_require(header[0] == R2T || header[0] == C2H_DATA, "a PDU has an unknown type");
		on_transfer(q, header);
	}
}

static void *destination(const struct queue *q)
{
	return q->unread ? (char *)q->reading->data + q->reading->moved : NULL;
}

static void on_data(struct queue *q, size_t bytes)
{
	q->reading->moved += (uint32_t)bytes;
	q->unread -= (uint32_t)bytes;
	if (!q->unread && q->completes)
		complete(q, q->reading, 0, 0);
}

static void parse_input(struct queue *q)
{
	const unsigned char *at = q->input;

	while (q->buffered) {
		size_t bytes = MIN(q->buffered, q->unread);

		if (bytes) {
			memcpy(destination(q), at, bytes);
			on_data(q, bytes);
		} else if (q->buffered >= COMMON_BYTES && q->buffered >= at[2]) {
			bytes = at[2];
			on_header(q, at);
		} else {
			break;
		}
		at += bytes;
		q->buffered -= bytes;
	}
	memmove(q->input, at, q->buffered);
}

bool queue_receive(struct queue *q)
{
	for (;;) {
		/* The rest of a large read goes straight to its buffer, as in libiscsi. */
		struct iovec parts[2] = { { destination(q), q->unread }, { q->input + q->buffered, sizeof q->input - q->buffered } };
		ssize_t received = readv(q->fd, parts, 2);
		size_t direct;

		if (received <= 0)
			return received < 0 && (errno == EAGAIN || errno == EINTR);
		direct = MIN((size_t)received, q->unread);
		if (direct)
			on_data(q, direct);
		q->buffered += (size_t)received - direct;
		parse_input(q);
		if ((size_t)received < parts[0].iov_len + parts[1].iov_len)
			return true;
	}
}

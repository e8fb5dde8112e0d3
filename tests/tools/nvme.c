/*
 * The NVMe/TCP side of initiator.h: a controller on each portal, with one I/O queue and without authentication.
 *
 * I/O goes through the controller with the best ANA state. Like Linux, the host reads that state only when it connects,
 * after an event and after a path error, so a target that omits the event leaves the I/O stuck.
 */
#include "initiator.h"
#include "nvme_queue.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define KEEP_ALIVE_MS 1000
#define PAGE 4096u
#define ADMIN_ENTRIES 32u
#define CONNECT_BYTES 1024u
#define FUA (1u << 30)
#define DEALLOCATE 4u
#define ANA_CHANGE_EVENTS (1u << 11)
#define CC_ENABLED (4u << 20 | 6u << 16 | 1) /* with entries of 16 and 64 bytes */

enum { FLUSH, WRITE, READ, DATASET_MANAGEMENT = 9 };
enum { GET_LOG_PAGE = 2, IDENTIFY = 6, SET_FEATURES = 9, EVENT_REQUEST = 0x0c, KEEP_ALIVE = 0x18, FABRICS = 0x7f };
enum { PROPERTY_SET, CONNECT, PROPERTY_GET = 4 };
enum { PROPERTY_CAP, PROPERTY_CC = 0x14, PROPERTY_CSTS = 0x1c };
enum { FEATURE_QUEUES = 7, FEATURE_EVENTS = 0x0b, LOG_ANA = 0x0c, PATH_STATUS_TYPE = 3 };
enum ana { ANA_UNKNOWN, OPTIMIZED, NON_OPTIMIZED };

/* Each step but the first and the last is one command. */
enum step {
	DOWN, CONNECT_ADMIN, READ_CAP, ENABLE, AWAIT_READY, IDENTIFY_CONTROLLER, SET_QUEUES, SET_EVENTS, CONNECT_IO,
	READ_ANA, IDENTIFY_NAMESPACE, LIVE,
};

struct controller {
	struct initiator *session;
	struct addrinfo *address;
	struct queue admin, io;
	enum step step;
	enum ana ana;
	bool busy, failed, ana_stale, identified, can_deallocate;
	uint32_t id, last_entry, ana_bytes;
	uint64_t try_at, last_response, last_keep_alive;
	unsigned char page[PAGE];
};

struct nvme {
	struct controller controllers[MAX_PORTALS];
	uint64_t host_id[2];
	unsigned char nguid[16];
	uint32_t nsid; /* as first reported; like a mounted file system, the host never switches to another */
	struct io *first, *last; /* commands that wait for an entry of the queue */
};

static void fail(struct controller *c, const char *what, unsigned status)
{
	snprintf(c->session->last_error, sizeof c->session->last_error, "%s (step %d, status 0x%x)", what, c->step, status);
	c->failed = true;
}

static bool is_accessible(const struct controller *c)
{
	return c->ana == OPTIMIZED || c->ana == NON_OPTIMIZED;
}

static struct controller *best_path(struct initiator *s)
{
	struct controller *best = NULL;

	for (struct controller *c = s->nvme->controllers; c < s->nvme->controllers + s->portals; c++)
		if (is_accessible(c) && c->identified && (!best || c->ana < best->ana))
			best = c;
	return best;
}

static struct command connect_command(struct controller *c, uint32_t queue_id)
{
	uint16_t id = queue_id ? (uint16_t)c->id : 0xffff;

	memset(c->page, 0, CONNECT_BYTES);
	memcpy(c->page, c->session->nvme->host_id, 16);
	memcpy(c->page + 16, &id, sizeof id);
	snprintf((char *)c->page + 256, 256, "%s", c->session->target);
	snprintf((char *)c->page + 512, 256, "%s", c->session->name);
	return (struct command){
		.dword = { FABRICS, CONNECT, [10] = queue_id << 16, queue_id ? c->last_entry : ADMIN_ENTRIES - 1, queue_id ? 0 : DEAD_MS },
		.length = CONNECT_BYTES,
		.writes = true,
	};
}

static struct command step_command(struct controller *c)
{
	switch (c->step) {
	case READ_CAP: return (struct command){ .dword = { FABRICS, PROPERTY_GET, [10] = 1, PROPERTY_CAP } };
	case ENABLE: return (struct command){ .dword = { FABRICS, PROPERTY_SET, [11] = PROPERTY_CC, CC_ENABLED } };
	case AWAIT_READY: return (struct command){ .dword = { FABRICS, PROPERTY_GET, [11] = PROPERTY_CSTS } };
	case IDENTIFY_CONTROLLER: return (struct command){ .dword = { IDENTIFY, [10] = 1 }, .length = PAGE };
	case SET_QUEUES: return (struct command){ .dword = { SET_FEATURES, [10] = FEATURE_QUEUES } };
	case SET_EVENTS: return (struct command){ .dword = { SET_FEATURES, [10] = FEATURE_EVENTS, ANA_CHANGE_EVENTS } };
	case IDENTIFY_NAMESPACE: return (struct command){ .dword = { IDENTIFY, c->session->nvme->nsid }, .length = PAGE };
	case READ_ANA:
		return (struct command){ .dword = { GET_LOG_PAGE, ~0u, [10] = LOG_ANA | (c->ana_bytes / 4 - 1) << 16 },
					 .length = c->ana_bytes };
	default: return connect_command(c, c->step == CONNECT_IO);
	}
}

static void read_controller(struct controller *c)
{
	uint64_t oncs = nvme_field(c->page, 520, 2), ioccsz = nvme_field(c->page, 1792, 4);
	uint64_t nanagrpid = nvme_field(c->page, 348, 4), mnan = nvme_field(c->page, 540, 4);

	nvme_require(nvme_field(c->page, 92, 4) & ANA_CHANGE_EVENTS, "the controller reports no ANA changes");
	c->can_deallocate = oncs & 4;
	c->io.capsule_bytes = (uint32_t)MAX(ioccsz * 16 - 64, CONNECT_BYTES);
	c->ana_bytes = (uint32_t)MIN(16 + 32 * nanagrpid + 4 * mnan, PAGE);
}

static void read_namespace(struct controller *c)
{
	struct initiator *s = c->session;
	const unsigned char *nguid = c->page + 104;
	unsigned format = c->page[26] & 15, dlfeat = c->page[33];

	nvme_require(!s->capacity || !memcmp(s->nvme->nguid, nguid, 16), "the namespace's identity has changed");
	memcpy(s->nvme->nguid, nguid, 16);
	initiator_set_capacity(s, nvme_field(c->page, 0, 8), 1u << (c->page[130 + 4 * format] & 31));
	s->can_unmap = c->can_deallocate && (dlfeat & 7) == 1;
	c->identified = true;
}

/* Takes the result of the current step, and returns the next. */
static enum step next_step(struct controller *c, uint32_t result)
{
	switch (c->step) {
	case CONNECT_ADMIN:
		nvme_require(result >> 16 == 0, "the target requires authentication");
		c->id = result;
		break;
	case READ_CAP:
		c->last_entry = MIN(result & 0xffff, QUEUE_ENTRIES - 1);
		break;
	case AWAIT_READY:
		return result & 1 ? IDENTIFY_CONTROLLER : AWAIT_READY;
	case IDENTIFY_CONTROLLER:
		read_controller(c);
		break;
	case SET_EVENTS:
		queue_submit(&c->admin, (struct command){ .dword = { EVENT_REQUEST }, .owner = c });
		if (!queue_open(&c->io, c->address))
			fail(c, "connect failed", 0);
		break;
	case READ_ANA:
		/* The only namespace is in the first group that has any. */
		c->ana = ANA_UNKNOWN;
		for (uint32_t at = 16; at + 32 <= c->ana_bytes && c->ana == ANA_UNKNOWN; at += 32)
			if (nvme_field(c->page, at + 4, 4)) {
				c->ana = c->page[at + 16] & 15;
				if (!c->session->nvme->nsid)
					c->session->nvme->nsid = (uint32_t)nvme_field(c->page, at + 32, 4);
			}
		return is_accessible(c) && !c->identified ? IDENTIFY_NAMESPACE : LIVE;
	case IDENTIFY_NAMESPACE:
		read_namespace(c);
		break;
	default:
		break;
	}
	return c->step + 1;
}

static void give_back(struct io *io)
{
	io->via->ready = false;
	io->done(io, IO_LOST);
}

static void on_io(struct controller *c, struct io *io, unsigned status)
{
	if (status)
		snprintf(c->session->last_error, sizeof c->session->last_error, "status 0x%x", status);
	if (status >> 8 == PATH_STATUS_TYPE) {
		c->ana = ANA_UNKNOWN;
		c->ana_stale = true;
		give_back(io);
	} else {
		io->done(io, status ? IO_ERROR : IO_GOOD);
	}
}

static void on_completion(void *context, const struct command *command, unsigned status, uint32_t result)
{
	struct controller *c = context;
	unsigned opcode = command->dword[0] & 0xff;

	if (command->owner != c) {
		on_io(c, command->owner, status);
	} else if (status) {
		fail(c, "an admin command failed", status);
	} else if (opcode == KEEP_ALIVE) {
		c->last_response = now_ns();
	} else if (opcode == EVENT_REQUEST) {
		c->ana_stale |= (result >> 16 & 0xff) == LOG_ANA;
		queue_submit(&c->admin, (struct command){ .dword = { EVENT_REQUEST }, .owner = c });
	} else {
		c->busy = false;
		c->step = next_step(c, result);
	}
}

static void disconnect(struct controller *c)
{
	for (struct command *command = c->io.commands; command < c->io.commands + QUEUE_ENTRIES; command++)
		if (command->owner && command->owner != c)
			give_back(command->owner);
	queue_close(&c->io);
	queue_close(&c->admin);
	c->step = DOWN;
	c->ana = ANA_UNKNOWN;
	c->busy = c->failed = c->identified = false;
	c->try_at = now_ns() + RETRY_MS * MS;
}

static void advance(struct controller *c, uint64_t now)
{
	bool is_connected = c->step > CONNECT_IO;
	struct queue *queue = c->step == CONNECT_IO ? &c->io : &c->admin;

	if (c->step == DOWN && now >= c->try_at) {
		c->step = CONNECT_ADMIN;
		c->last_response = c->last_keep_alive = now;
		if (!queue_open(&c->admin, c->address))
			fail(c, "connect failed", 0);
	}
	if (c->step != DOWN && now > c->last_response + (is_connected ? DEAD_MS : LOGIN_MS) * MS)
		fail(c, "connection went silent", 0);
	if (is_connected && now > c->last_keep_alive + KEEP_ALIVE_MS * MS) {
		c->last_keep_alive = now;
		queue_submit(&c->admin, (struct command){ .dword = { KEEP_ALIVE }, .owner = c });
	}
	if (c->step == LIVE && c->ana_stale) {
		c->step = READ_ANA;
		c->ana_stale = false;
	}
	if (c->step != LIVE && !c->busy && queue->initialized) {
		struct command command = step_command(c);

		command.data = c->page;
		command.owner = c;
		c->busy = true;
		queue_submit(queue, command);
	}
}

static struct command io_command(struct io *io, uint32_t nsid)
{
	uint32_t low = (uint32_t)io->lba, high = (uint32_t)(io->lba >> 32);
	bool writes = io->kind == IO_WRITE;

	if (io->kind == IO_SYNC)
		return (struct command){ .dword = { FLUSH, nsid }, .owner = io };
	if (io->kind == IO_UNMAP) {
		memcpy(io->range, (uint32_t[]){ 0, io->sectors, low, high }, sizeof io->range);
		return (struct command){ .dword = { DATASET_MANAGEMENT, nsid, [11] = DEALLOCATE },
					 .data = io->range, .length = sizeof io->range, .writes = true, .owner = io };
	}
	return (struct command){
		.dword = { writes ? WRITE : READ, nsid, [10] = low, high, (io->sectors - 1) | (writes && io->fua ? FUA : 0) },
		.data = io->buffer, .length = io->sectors * SECTOR, .writes = writes, .owner = io,
	};
}

static void submit(struct initiator *s, struct io *io)
{
	io->next = NULL;
	if (s->nvme->first)
		s->nvme->last->next = io;
	else
		s->nvme->first = io;
	s->nvme->last = io;
}

static unsigned prepare(struct initiator *s, struct pollfd *fds)
{
	struct controller *path = best_path(s);
	struct nvme *host = s->nvme;

	for (; path && host->first && path->io.outstanding < path->last_entry; host->first = host->first->next)
		queue_submit(&path->io, io_command(host->first, host->nsid));
	for (unsigned i = 0; i < s->portals; i++) {
		fds[2 * i] = queue_send(&host->controllers[i].io);
		fds[2 * i + 1] = queue_send(&host->controllers[i].admin);
	}
	return 2 * s->portals;
}

static void serve(struct initiator *s, const struct pollfd *fds)
{
	for (unsigned i = 0; i < s->portals; i++) {
		struct controller *c = &s->nvme->controllers[i];

		if ((fds[2 * i].revents & ~POLLOUT && !queue_receive(&c->io)) ||
		    (fds[2 * i + 1].revents & ~POLLOUT && !queue_receive(&c->admin)))
			fail(c, "connection failed", 0);
		advance(c, now_ns());
		if (c->failed)
			disconnect(c);
	}
	if (!best_path(s))
		s->ready = false;
	else if (!s->ready)
		initiator_set_ready(s);
}

/* HOST:PORT or [ADDRESS]:PORT. NULL: neither. */
static struct addrinfo *resolve(const char *portal)
{
	struct addrinfo *found;
	char host[256], port[8];

	if (sscanf(portal, "[%255[^]]]:%7s", host, port) != 2 && sscanf(portal, "%255[^:]:%7s", host, port) != 2)
		return NULL;
	return getaddrinfo(host, port, &(struct addrinfo){ .ai_socktype = SOCK_STREAM }, &found) ? NULL : found;
}

static bool start(struct initiator *s, uint64_t seed)
{
	s->nvme = calloc(1, sizeof *s->nvme);
	nvme_require(s->nvme, "out of memory");
	s->nvme->host_id[0] = random_next(&seed);
	s->nvme->host_id[1] = random_next(&seed);
	for (unsigned i = 0; i < s->portals; i++) {
		struct controller *c = &s->nvme->controllers[i];

		c->session = s;
		c->admin = c->io = (struct queue){ .done = on_completion, .context = c, .capsule_bytes = CONNECT_BYTES, .fd = -1 };
		c->address = resolve(s->portal[i]);
		if (!c->address)
			return false;
	}
	return true;
}

static void stop(struct initiator *s)
{
	for (unsigned i = 0; i < s->portals; i++) {
		disconnect(&s->nvme->controllers[i]);
		freeaddrinfo(s->nvme->controllers[i].address);
	}
	free(s->nvme);
	s->nvme = NULL;
	s->ready = false;
}

const struct protocol nvme_protocol = { "nqn", start, submit, prepare, serve, stop };

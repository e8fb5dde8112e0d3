/* See initiator.h. */
#define _GNU_SOURCE
#include "initiator.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

uint64_t now_ns(void)
{
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return (uint64_t)t.tv_sec * 1000000000ull + (uint64_t)t.tv_nsec;
}

uint64_t random_next(uint64_t *state)
{
	uint64_t z = (*state += 0x9e3779b97f4a7c15ull);
	z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9ull;
	z = (z ^ (z >> 27)) * 0x94d049bb133111ebull;
	return z ^ (z >> 31);
}

uint64_t parse_size(const char *text)
{
	char *end;
	uint64_t value = strtoull(text, &end, 10);
	int shift = 0;

	switch (*end) {
	case 'k': case 'K': shift = 10; end++; break;
	case 'm': case 'M': shift = 20; end++; break;
	case 'g': case 'G': shift = 30; end++; break;
	}
	if (end == text || *end) {
		fprintf(stderr, "not a size: %s (give bytes, or a number with k, M or G)\n", text);
		exit(2);
	}
	return value << shift;
}

void initiator_set_capacity(struct initiator *s, uint64_t blocks, uint32_t block_bytes)
{
	if (block_bytes != SECTOR) {
		fprintf(stderr, "the unit has blocks of %u bytes; these tools need 512\n", block_bytes);
		exit(1);
	}
	if (s->capacity && blocks != s->capacity && !(s->may_grow && blocks > s->capacity)) {
		fprintf(stderr, "the unit's capacity changed from %llu to %llu blocks\n", (unsigned long long)s->capacity,
			(unsigned long long)blocks);
		exit(1);
	}
	s->capacity = blocks;
}

void initiator_set_ready(struct initiator *s)
{
	s->ready = true;
	s->logins++;
	if (s->on_ready)
		s->on_ready(s, s->context);
}

unsigned initiator_prepare(struct initiator *s, struct pollfd *fds)
{
	return s->protocol->prepare(s, fds);
}

void initiator_serve(struct initiator *s, const struct pollfd *fds)
{
	s->protocol->serve(s, fds);
}

bool initiator_poll(struct initiator *s, int extra_fd, int milliseconds)
{
	struct pollfd fds[1 + MAX_SESSION_FDS] = { { .fd = extra_fd, .events = POLLIN } };
	unsigned count = 1 + initiator_prepare(s, fds + 1);

	if (!s->ready && milliseconds > RETRY_MS)
		milliseconds = RETRY_MS;
	if (poll(fds, count, milliseconds) < 0)
		return false;
	initiator_serve(s, fds + 1);
	return fds[0].revents != 0;
}

static bool parse_url(struct initiator *s)
{
	char scheme[8], portals[256];

	if (sscanf(s->url, "%7[a-z]://%255[^/]/%255s", scheme, portals, s->target) != 3)
		return false;
	for (char *portal = strtok(portals, ","); portal; portal = strtok(NULL, ",")) {
		if (s->portals == MAX_PORTALS)
			return false;
		strcpy(s->portal[s->portals++], portal);
	}
	if (!strcmp(scheme, "iscsi"))
		s->protocol = &iscsi_protocol;
	if (!strcmp(scheme, "nvme"))
		s->protocol = &nvme_protocol;
	return s->portals && s->protocol;
}

bool initiator_start(struct initiator *s, double seconds)
{
	uint64_t until = now_ns() + (uint64_t)(seconds * 1e9), seed = now_ns() ^ (uint64_t)getpid() << 32;

	if (!parse_url(s) || !s->protocol->start(s, seed)) {
		snprintf(s->last_error, sizeof s->last_error, "not an iSCSI or NVMe URL: %s", s->url);
		return false;
	}
	if (!s->name) {
		snprintf(s->own_name, sizeof s->own_name, "%s.2016-09.io.ballast.tests:load-%d", s->protocol->name_type, (int)getpid());
		s->name = s->own_name;
	}
	while (!s->ready && now_ns() < until)
		initiator_poll(s, -1, 100);
	return s->ready;
}

void initiator_submit(struct initiator *s, struct io *io)
{
	io->via = s;
	s->protocol->submit(s, io);
}

void initiator_stop(struct initiator *s)
{
	s->protocol->stop(s);
}

/* Claims and completions, each split into two phases so that one command can do both. The first reads everything and
 * decides whether to fall back to the script. The second writes and replies. */
#ifndef ECHOMQ_CLAIM_COMPLETE_H
#define ECHOMQ_CLAIM_COMPLETE_H

#include "emq.h"

#define EMQ_LEASE(verb) "ERR " verb " lease must be a positive integer"
#define EMQ_COUNT(verb) "ERR " verb " n must be a positive integer"
#define EMQ_TTL(verb) "ERR " verb " ttl must be a non-negative integer"
#define EMQ_COMPLETE_FALLBACK "EMQSTATE complete job not native"

/* A job about to be claimed, with the fields of its reply. */
struct claimed {
    RedisModuleString *id, *row, *payload, *failures, *stalled;
    /* The row stays open between the phases. No completion deletes it meanwhile, because its state is `pending`. */
    RedisModuleKey *handle;
    long long attempts;
};

struct claim {
    RedisModuleString *pending, *active;
    /* `next` is when to try claiming again, or -1. */
    long long now, deadline, want, next;
    const char *why;
    struct claimed *jobs;
    size_t count, capacity;
    /* How many members of the pending set were read, including ids without a row. */
    long long seen;
    /* The size of the payloads in `jobs`. */
    size_t bytes;
};

struct completion;

/* claim.c: parses the arguments `lease n`. Returns an error message or NULL. The caller then sets `pending` and
 * `active`, and finally calls emq_end_claim. */
const char *emq_begin_claim(struct claim *claim, RedisModuleString **args, const char *no_lease, const char *no_count);
/* Reads the state as it will be after the completions `done`. Returns the reason to fall back, or NULL. */
const char *emq_read_claim(const struct queue *queue, struct claim *claim, const struct completion *done, size_t count);
void emq_write_claim(const struct queue *queue, struct claim *claim);
void emq_end_claim(const struct queue *queue, struct claim *claim);

enum verdict { GONE, GHOST, IS_STALE, IS_NOT_ACTIVE, COMPLETED };

/* One completion: its four arguments and its verdict. `wrong_state` is set if the row's state is not `active`. */
struct completion {
    RedisModuleString *id, *token, *result, *ttl, *row;
    enum verdict verdict;
    bool wrong_state;
};

/* complete_many.c: validates the arguments. Returns an error message or NULL. */
const char *emq_check_completions(RedisModuleString **args, size_t count, const char *no_ttl);
struct completion *emq_begin_completions(RedisModuleString **args, size_t count);
/* The read phase. Returns false to fall back to the script. */
bool emq_read_completions(const struct queue *queue, RedisModuleString *active, struct completion *jobs, size_t count);
void emq_write_completions(const struct queue *queue, RedisModuleString *active, struct completion *jobs, size_t count);
void emq_end_completions(const struct queue *queue, struct completion *jobs, size_t count);

#endif

/* EMQ.COMPLETEANDCLAIM 2 pending active lease n id token result ttl...: does EMQ.COMPLETEMANY and then EMQ.CLAIM.
 * Mirrors lua/leases/complete_and_claim.lua, and falls back to it before any write if either command would. */
#include "claim_complete.h"

#define VERB "EMQ.COMPLETEANDCLAIM"

/* The claim is read before the completions are written, but must see the state after them. So a job that is being
 * completed and is also pending, which only another client can cause, falls back to the script. */
static const char *read_both(const struct queue *queue, struct claim *claim, struct completion *jobs, size_t count) {
    if (!emq_type_ok(queue, claim->active, REDISMODULE_KEYTYPE_ZSET) ||
        !emq_read_completions(queue, claim->active, jobs, count))
        return EMQ_COMPLETE_FALLBACK;
    for (size_t i = 0; i < count; i++) {
        if (jobs[i].verdict == COMPLETED && jobs[i].wrong_state) return EMQ_COMPLETE_FALLBACK;
    }
    return emq_read_claim(queue, claim, jobs, count);
}

int emq_complete_and_claim(RedisModuleCtx *ctx, RedisModuleString **argv, int argc) {
    if (argc < 10 || (argc - 6) % 4 != 0) return RedisModule_WrongArity(ctx);
    if (!emq_same(emq_text(argv[1]), emq_word("2"))) return RedisModule_ReplyWithError(ctx, EMQ_KEYS(VERB, "2"));
    struct queue queue;
    if (!emq_queue(&queue, ctx, argv[2])) return RedisModule_ReplyWithError(ctx, EMQ_NO_BASE(VERB));
    const size_t count = (size_t)(argc - 6) / 4;
    struct claim claim;
    const char *refused = emq_begin_claim(&claim, argv + 4, EMQ_LEASE(VERB), EMQ_COUNT(VERB));
    if (!refused) refused = emq_check_completions(argv + 6, count, EMQ_TTL(VERB));
    if (refused) return RedisModule_ReplyWithError(ctx, refused);
    if (!emq_slot_is_stable(&queue)) return RedisModule_ReplyWithError(ctx, EMQ_MOVING);
    claim.pending = emq_key_given(&queue, argv[2], "pending", EMQ_NOTHING);
    claim.active = emq_key_given(&queue, argv[3], "active", EMQ_NOTHING);
    struct completion *jobs = emq_begin_completions(argv + 6, count);
    if (emq_check_acl(&queue, argv, argc, (RedisModuleString *[]){claim.pending, claim.active}, 2)) {
        const char *fallback = read_both(&queue, &claim, jobs, count);
        if (fallback) {
            RedisModule_ReplyWithError(ctx, fallback);
        } else {
            RedisModule_ReplyWithArray(ctx, 2);
            emq_write_completions(&queue, claim.active, jobs, count);
            emq_write_claim(&queue, &claim);
        }
    }
    emq_end_completions(&queue, jobs, count);
    emq_end_claim(&queue, &claim);
    return REDISMODULE_OK;
}

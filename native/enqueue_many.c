/* EMQ.ENQUEUEMANY 1 pending id payload...: admits flat jobs in one call, each as EMQ.ENQUEUE would (protocol §5,
 * §12.3). Mirrors lua/jobs/enqueue_many.lua. */
#include "emq.h"

#define VERB "EMQ.ENQUEUEMANY"

static void admit(const struct queue *queue, RedisModuleString *pending, RedisModuleString **jobs, int count) {
    RedisModuleKey *members = emq_open_as(queue, pending, REDISMODULE_KEYTYPE_ZSET);
    if (!members) {
        RedisModule_ReplyWithError(queue->ctx, EMQ_WRONGTYPE);
        return;
    }
    RedisModuleString *vector[2 * EMQ_SLICE];
    size_t length = 0;
    long long admitted = 0;
    RedisModule_ReplyWithArray(queue->ctx, count);
    for (int i = 0; i < count; i++) {
        RedisModuleString *id = jobs[2 * i];
        RedisModuleString *row = emq_key(queue, "job:", emq_text(id), "");
        RedisModuleKey *handle = emq_open_new(queue, row, emq_text(id));
        RedisModule_ReplyWithLongLong(queue->ctx, handle != NULL);
        if (handle) {
            emq_write_row(queue, row, handle, emq_strings.pending, jobs[2 * i + 1]);
            RedisModule_CloseKey(handle);
            vector[length++] = emq_strings.zero;
            vector[length++] = id;
            admitted++;
        }
        emq_free(queue, row);
        if (length == 2 * EMQ_SLICE || (length && i == count - 1)) {
            emq_zadd(queue, pending, members, 0, vector, length);
            length = 0;
        }
    }
    RedisModule_CloseKey(members);
    emq_wake(queue, admitted);
}

int emq_enqueue_many(RedisModuleCtx *ctx, RedisModuleString **argv, int argc) {
    if (argc < 5 || (argc - 3) % 2 != 0) return RedisModule_WrongArity(ctx);
    if (!emq_same(emq_text(argv[1]), emq_word("1"))) return RedisModule_ReplyWithError(ctx, EMQ_KEYS(VERB, "1"));
    struct queue queue;
    if (!emq_queue(&queue, ctx, argv[2])) return RedisModule_ReplyWithError(ctx, EMQ_NO_BASE(VERB));
    for (int i = 3; i < argc; i += 2) {
        if (!emq_is_job(emq_text(argv[i]))) return RedisModule_ReplyWithError(ctx, EMQ_NOT_A_JOB);
    }
    if (!emq_slot_is_stable(&queue)) return RedisModule_ReplyWithError(ctx, EMQ_MOVING);
    RedisModuleString *pending = emq_key_given(&queue, argv[2], "pending", EMQ_NOTHING);
    if (emq_check_acl(&queue, argv, argc, &pending, 1)) admit(&queue, pending, argv + 3, (argc - 3) / 2);
    emq_free(&queue, pending);
    return REDISMODULE_OK;
}

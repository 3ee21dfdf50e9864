/* EMQ.ENQUEUE 2 row pending id payload: admits one flat job (protocol §5). Mirrors lua/jobs/enqueue.lua. */
#include "emq.h"

#define VERB "EMQ.ENQUEUE"

int emq_enqueue(RedisModuleCtx *ctx, RedisModuleString **argv, int argc) {
    if (argc != 6) return RedisModule_WrongArity(ctx);
    if (!emq_same(emq_text(argv[1]), emq_word("2"))) return RedisModule_ReplyWithError(ctx, EMQ_KEYS(VERB, "2"));
    struct queue queue;
    if (!emq_queue(&queue, ctx, argv[2])) return RedisModule_ReplyWithError(ctx, EMQ_NO_BASE(VERB));
    struct text name = emq_text(argv[4]);
    if (!emq_is_job(name)) return RedisModule_ReplyWithError(ctx, EMQ_NOT_A_JOB);
    RedisModuleString *row = emq_key_given(&queue, argv[2], "job:", name);
    RedisModuleString *pending = emq_key_given(&queue, argv[3], "pending", EMQ_NOTHING);
    if (emq_check_acl(&queue, argv, argc, (RedisModuleString *[]){row, pending}, 2) &&
        emq_admit(&queue, row, pending, 0, argv[4], emq_strings.pending, argv[5]))
        emq_wake(&queue, 1);
    emq_free(&queue, row);
    emq_free(&queue, pending);
    return REDISMODULE_OK;
}

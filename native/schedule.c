/* EMQ.SCHEDULE 2 row schedule id payload in|at due: admits one job to run later, fenced by its id (protocol §5).
 * Mirrors lua/jobs/schedule.lua. */
#include "emq.h"

#define VERB "EMQ.SCHEDULE"

int emq_schedule(RedisModuleCtx *ctx, RedisModuleString **argv, int argc) {
    if (argc != 8) return RedisModule_WrongArity(ctx);
    if (!emq_same(emq_text(argv[1]), emq_word("2"))) return RedisModule_ReplyWithError(ctx, EMQ_KEYS(VERB, "2"));
    struct queue queue;
    if (!emq_queue(&queue, ctx, argv[2])) return RedisModule_ReplyWithError(ctx, EMQ_NO_BASE(VERB));
    long long due;
    const char *wrong = emq_due(&due, argv + 6, EMQ_MODE(VERB), EMQ_DUE(VERB));
    if (wrong) return RedisModule_ReplyWithError(ctx, wrong);
    struct text name = emq_text(argv[4]);
    if (!emq_is_job(name)) return RedisModule_ReplyWithError(ctx, EMQ_NOT_A_JOB);
    RedisModuleString *row = emq_key_given(&queue, argv[2], "job:", name);
    RedisModuleString *schedule = emq_key_given(&queue, argv[3], "schedule", EMQ_NOTHING);
    if (emq_check_acl(&queue, argv, argc, (RedisModuleString *[]){row, schedule}, 2) &&
        emq_admit(&queue, row, schedule, due, argv[4], emq_strings.scheduled, argv[5]))
        emq_wake_if_first(&queue, schedule, argv[4]);
    emq_free(&queue, row);
    emq_free(&queue, schedule);
    return REDISMODULE_OK;
}

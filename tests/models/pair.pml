/* The lease of a pair: one writer on the source, the standby's node, and the managers. See docs/contributors/pairs.md.
 *
 * Any enabled step may come next, or never. So every partition, in either direction, is a run in which some messages
 * stay in their slot, and a crashed node is one that takes no step. Streams deliver in order, or break.
 * The managers are one store with changing leaders. A lease is valid or expired, which covers every length: when a
 * grantor's wait ends, so has every lease that it has given, even one still on its way. The code adds a margin for drift.
 * Each macro that the file tests removes one rule, or claims that something useful never happens.
 */
#define LEASE 1
#define PAIRS 2

mtype = { RUNNING, PAUSED, ENDED, EMPTY, ANSWER };

/* The source. Pair 0 stands for a lease that this standby may not renew. */
mtype task = RUNNING;
byte by_leader = LEASE, by_standby, accepted = 1;
bool has_session = 1, has_assignments = 1, has_unsynced_writes = 1;

/* The standby's node. Terms are 2 * pair + revoked. */
byte terms = 2, stored_terms = 2, granted;
bool has_last_sync;

/* The managers. */
byte wanted = 2, task_pair = 1, fenced, leased = LEASE;
bool is_down, is_given_up, has_former, is_handed_over, plans_to_give_up, other_copy_runs;

/* Answers on their way. A request needs no slot: its delay only shortens the lease, and a task may end at any time. */
mtype heartbeat = EMPTY, renewal = EMPTY;
byte heartbeat_left, renewal_left, renewal_pair, terms_sent, fenced_sent;
bool last_sync_sent;

#define supervise task = (task == RUNNING && by_leader == 0 && by_standby == 0 -> ENDED : task)
#define revoked(value) (value % 2 == 1)
#define end_session has_session = 0; heartbeat = EMPTY; heartbeat_left = 0
#define end_renewal renewal = EMPTY; renewal_left = 0; renewal_pair = 0

#ifdef NO_REVOCATION
#define grants_ended 1
#elif defined(FORGETS_FORMER_GRANTOR)
#define grants_ended (task_pair == 0 || fenced == wanted)
#else
#define grants_ended ((task_pair == 0 && !has_former) || fenced == wanted)
#endif

active proctype swarm() {
    do
    /* Time. The supervisor kills a task that was not paused before the end of its lease. */
    :: d_step { leased = 0; by_leader = 0; heartbeat_left = 0; supervise }
    :: d_step { granted = 0; by_standby = 0; renewal_left = 0; supervise }

    /* The source. It may pause at any time; it ends the task for a handover, or by a reboot. */
    :: d_step { task == RUNNING -> task = PAUSED }
    :: d_step { task != ENDED -> task = ENDED }
    :: d_step {
#ifdef RESUMES_WITHOUT_ASSIGNMENTS
        task == PAUSED && (by_standby > 0 || by_leader > 0) ->
#else
        task == PAUSED && (by_standby > 0 || (by_leader > 0 && has_assignments)) ->
#endif
        task = RUNNING; has_unsynced_writes = 1
    }
    :: d_step { end_session }
    :: d_step { end_session; has_assignments = 0; end_renewal } /* swarmd restarts */

    /* The source and a leader, which answers only a node that is stored as ready. */
    :: d_step {
        heartbeat == EMPTY && !(is_down && has_session) ->
        heartbeat = ANSWER; heartbeat_left = LEASE; leased = LEASE; is_down = 0;
#ifndef IGNORES_NODE_VERSION
        plans_to_give_up = 0
#endif
    }
    :: d_step {
        heartbeat == ANSWER -> by_leader = heartbeat_left; heartbeat = EMPTY; heartbeat_left = 0;
        has_assignments = has_assignments && has_session; has_session = 1
    }
    :: d_step {
        has_session && !is_down -> has_assignments = 1;
        by_standby = (accepted == task_pair -> by_standby : 0); accepted = task_pair;
        task = (is_given_up || (task == RUNNING && by_leader == 0 && by_standby == 0) -> ENDED : task)
    }
    :: d_step { has_session && !is_down && accepted == task_pair -> has_former = 0 }

    /* The source and its standby. */
    :: d_step {
        renewal == EMPTY && !revoked(terms) ->
        renewal = ANSWER; renewal_left = LEASE; renewal_pair = terms / 2; granted = LEASE
    }
    :: d_step {
        renewal == EMPTY && revoked(terms) ->
        granted = (task == ENDED -> 0 : granted) /* the source releases its grants */
    }
    :: d_step {
        renewal == ANSWER ->
#ifdef COUNTS_FROM_ARRIVAL
        renewal_left = LEASE;
#endif
#ifdef ACCEPTS_ANY_PAIR
        renewal_pair = (accepted > 0 -> accepted : renewal_pair);
#endif
        by_standby = (renewal_pair == accepted -> renewal_left : by_standby); end_renewal
    }
    :: d_step { end_renewal }
#ifdef PAUSE_COUNTS_AS_END
    :: d_step { task != RUNNING -> has_last_sync = 1; has_unsynced_writes = 0 }
#else
    :: d_step { task == ENDED -> has_last_sync = 1; has_unsynced_writes = 0 }
#endif

    /* The standby's node. */
    :: d_step { terms_sent == 0 && terms != wanted -> terms_sent = wanted }
    :: d_step { terms_sent != 0 -> terms = terms_sent; terms_sent = 0 }
    :: d_step { stored_terms = terms }
    :: d_step { /* a crash or a reboot; what it has sent may still arrive */
        terms = stored_terms; terms_sent = 0;
#ifdef FORGETS_GRANTS
        granted = 0
#else
        granted = LEASE
#endif
    }
    :: d_step {
#ifdef REVOCATION_IN_MEMORY
        revoked(terms) && granted == 0 && fenced != terms ->
#else
        revoked(terms) && granted == 0 && fenced != terms && stored_terms == terms ->
#endif
        fenced_sent = terms; last_sync_sent = has_last_sync
    }
    :: d_step {
        fenced_sent != 0 -> fenced = fenced_sent;
        is_handed_over = is_handed_over || (last_sync_sent && is_down && fenced == wanted);
        fenced_sent = 0; last_sync_sent = 0
    }

    /* The managers. Deciding to give the task up and committing that are two steps. */
    :: d_step { leased = LEASE; plans_to_give_up = 0 } /* a new leader */
    :: d_step { is_down = 1 }
    :: d_step { is_down && !revoked(wanted) -> wanted++ }
    :: d_step { !is_down && revoked(wanted) && wanted / 2 < PAIRS -> wanted++; is_handed_over = 0 }
    :: d_step { !is_down && !is_given_up && task_pair != 0 -> task_pair = wanted / 2 }
    :: d_step { !is_down && !is_given_up && task_pair != 0 -> task_pair = 0; has_former = 1 }
    :: d_step { is_down && !is_given_up && grants_ended && (leased == 0 || is_handed_over) -> plans_to_give_up = 1 }
    :: d_step { plans_to_give_up -> plans_to_give_up = 0; is_given_up = 1; other_copy_runs = 1 }

    :: assert(!(other_copy_runs && task == RUNNING))
    :: assert(!(is_handed_over && has_unsynced_writes))
#ifdef NEVER_FAILS_OVER
    :: assert(!(other_copy_runs && task == PAUSED && task_pair != 0))
#endif
#ifdef NEVER_HANDS_OVER_EARLY
    :: assert(!(other_copy_runs && by_leader > 0 && is_handed_over))
#endif
#ifdef NEVER_RUNS_WITHOUT_LEADER
    :: assert(!(task == RUNNING && is_down && leased == 0))
#endif
    od
}

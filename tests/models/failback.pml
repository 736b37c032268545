/* Failback (manager/data/recovery/failback.py): no write is on the target when the volumes go back.
 *
 * The leader's log has one assignment for each entry, and the index of an entry is its date. The target may receive
 * any of them at any time, crash at any step, and try to start a writer whenever it likes. The leader may receive any
 * report that was ever sent. Each macro removes one rule; NEVER_* show that the good outcomes can be reached.
 */
#define ENTRIES 7
#define WRITTEN 255 /* no mark; 0 is unwritten, any other value the date of a seal */

byte seal[ENTRIES], restated[ENTRIES], last;
bool stale[ENTRIES], sent[ENTRIES];
byte reported, memory, disk;
bool is_starting, has_writes, was_sealed;

inline append(new_seal, is_restated) {
    seal[last + 1] = new_seal;
    restated[last + 1] = (is_restated -> last + 1 : restated[last]);
    last++
}

inline pick(i) {
    do
    :: i < last -> i++
    :: break
    od
}

#if defined(TRUSTS_TASK_STATES)
#define CONFIRMED true
#elif defined(ACCEPTS_ANY_SEAL)
#define CONFIRMED reported
#else
#define CONFIRMED (reported == seal[last])
#endif
#define MAY_APPEND (last < ENTRIES - 1 && !stale[last])

active proctype leader() {
    byte i;
end:
    do
    :: atomic { MAY_APPEND && !seal[last] -> append(last + 1, false) }
    :: atomic { MAY_APPEND && seal[last] -> append(0, false) }
    :: atomic { MAY_APPEND ->
        pick(i);
        if
        :: sent[i] -> reported = i; append(seal[last], true)
        :: else
        fi;
        i = 0 }
    :: atomic { MAY_APPEND && seal[last] && CONFIRMED -> append(0, true); stale[last] = true }
    od
}

active proctype target() {
    byte i;
    do
    :: atomic { memory != WRITTEN ->
        pick(i);
        if
        :: seal[i] > memory -> memory = seal[i]
#ifdef OBEYS_DELAYED_ASSIGNMENTS
        :: !seal[i] && !stale[i] -> memory = 0
#else
        :: !seal[i] && !stale[i] && restated[i] >= memory -> memory = 0
#endif
        :: else
        fi;
        i = 0 }
    :: disk = memory
#ifdef SEAL_IN_MEMORY
    :: atomic { memory != WRITTEN -> sent[memory] = true }
#else
    :: atomic { memory != WRITTEN && disk == memory -> sent[memory] = true; was_sealed = was_sealed || memory }
#endif
    :: atomic { memory == 0 || memory == WRITTEN -> memory = WRITTEN; is_starting = true }
#ifdef WRITES_BEFORE_SAVING
    :: atomic { is_starting -> has_writes = true }
#else
    :: atomic { is_starting && disk == WRITTEN -> has_writes = true }
#endif
    :: atomic { memory = disk; is_starting = false } /* a crash, or a reboot */
    :: assert(!(stale[last] && has_writes))
#ifdef NEVER_GOES_BACK
    :: assert(!stale[last])
#endif
#ifdef NEVER_LIFTS_A_SEAL
    :: assert(!(was_sealed && has_writes))
#endif
    od
}

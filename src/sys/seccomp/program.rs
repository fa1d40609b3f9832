//! Assembles seccomp BPF programs. A program does a binary search over ranges of system call numbers and then
//! checks argument conditions.
//!
//! Since Linux 5.11, the kernel evaluates a new program once for each system call number and caches which
//! calls are always allowed.

const LOAD: u16 = 0x20;
const AND: u16 = 0x54;
const RETURN: u16 = 0x06;
const JUMP: u16 = 0x05;
const JUMP_EQ: u16 = 0x15;
const JUMP_GT: u16 = 0x25;
const JUMP_GE: u16 = 0x35;
/// Maximum number of instructions that a conditional jump can skip, minus one.
const FARTHEST: usize = 254;
/// An already emitted action is reused if it is fewer than this many instructions away.
const NEAR: usize = 120;
const ALLOW: u32 = 0x7fff_0000;
const ERRNO: u32 = 0x0005_0000;
/// Field offsets in `struct seccomp_data`.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
/// Offset of the low 32 bits of argument 0. Each argument occupies 8 bytes.
const ARGUMENTS: u32 = if cfg!(target_endian = "little") { 16 } else { 20 };

#[cfg(target_arch = "x86_64")]
const OURS: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const OURS: u32 = 0xc000_00b7;
#[cfg(target_arch = "riscv64")]
const OURS: u32 = 0xc000_00f3;

/// A condition on one system call argument. It holds if the argument's low 32 bits, ANDed with `mask`, are in
/// `first..=last`. `argument` is a zero-based index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Condition {
    argument: u32,
    mask: u32,
    first: u32,
    last: u32,
}

impl Condition {
    const ALWAYS: Condition = Condition::within(0, 0, u32::MAX);

    /// Matches if the argument has any of `bits` set.
    pub const fn bits(argument: u32, bits: u32) -> Condition {
        Condition::within(argument, 1, u32::MAX).of(bits)
    }

    pub const fn value(argument: u32, value: u32) -> Condition {
        Condition::within(argument, value, value)
    }

    pub const fn within(argument: u32, first: u32, last: u32) -> Condition {
        Condition {
            argument,
            mask: u32::MAX,
            first,
            last,
        }
    }

    /// Restricts the comparison to the bits in `mask`.
    pub const fn of(self, mask: u32) -> Condition {
        Condition { mask, ..self }
    }

    /// Compiles the condition to BPF instructions in reverse order. If the condition does not hold, the code
    /// jumps over `skipped` instructions to the next rule.
    fn reversed(self, skipped: u8) -> Vec<libc::sock_filter> {
        let mut program = match (self.first, self.last) {
            (first, last) if first == last => vec![op(JUMP_EQ, 0, skipped, first)],
            (first, u32::MAX) => vec![op(JUMP_GE, 0, skipped, first)],
            (first, last) => vec![op(JUMP_GT, skipped, 0, last), op(JUMP_GE, 0, skipped + 1, first)],
        };
        if self.mask != u32::MAX {
            program.push(op(AND, 0, 0, self.mask));
        }
        program.push(op(LOAD, 0, 0, ARGUMENTS + 8 * self.argument));
        program
    }
}

/// A rule that overrides the result of one system call, either always or for certain arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exception {
    call: i64,
    check: Check,
}

/// Returns `errno` from a system call if both conditions hold. An errno of 0 makes the call succeed without
/// being executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Check {
    conditions: [Condition; 2],
    errno: i32,
}

impl Exception {
    /// Makes `call` always return `errno`, where 0 means success.
    pub const fn always(call: i64, errno: i32) -> Exception {
        Exception::both(call, [Condition::ALWAYS; 2], errno)
    }

    /// Makes `call` fail with `EPERM` if `condition` holds.
    pub const fn when(call: i64, condition: Condition) -> Exception {
        Exception::both(call, [condition, Condition::ALWAYS], libc::EPERM)
    }

    /// Makes `call` return `errno` if both conditions hold.
    pub const fn both(call: i64, conditions: [Condition; 2], errno: i32) -> Exception {
        let check = Check { conditions, errno };
        Exception { call, check }
    }
}

impl Check {
    fn is_unconditional(&self) -> bool {
        self.conditions == [Condition::ALWAYS; 2]
    }

    /// Compiles the check to BPF instructions in reverse order. The code may overwrite the accumulator,
    /// because the system call number is no longer needed.
    fn reversed(&self) -> Vec<libc::sock_filter> {
        let mut program = vec![refuse(self.errno)];
        for condition in self.conditions.iter().rev() {
            if *condition != Condition::ALWAYS {
                program.extend(condition.reversed(program.len() as u8));
            }
        }
        program
    }
}

/// The treatment of programs from another architecture, such as 32-bit programs, which use different system
/// call numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Foreign {
    /// All system calls fail with `ENOSYS`.
    Refused,
    /// No system calls are filtered.
    Free,
    /// The same rules apply by system call number, regardless of the architecture.
    Alike,
}

/// Builds a filter that allows the system calls in `calls`. Other calls fail with `EPERM`. Calls numbered
/// above all listed ones fail with `ENOSYS`, so that programs assume an older kernel.
pub fn allowing(calls: &[&[i64]], exceptions: &[Exception]) -> Vec<libc::sock_filter> {
    program(&ranges(calls), exceptions, Foreign::Refused)
}

/// Builds a filter that allows every system call except those matched by `exceptions`.
pub fn allowing_all(exceptions: &[Exception], foreign: Foreign) -> Vec<libc::sock_filter> {
    program(&[(0, u32::MAX)], exceptions, foreign)
}

fn op(code: u16, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

fn refuse(errno: i32) -> libc::sock_filter {
    op(RETURN, 0, 0, ERRNO | errno as u32)
}

const fn allow() -> libc::sock_filter {
    libc::sock_filter {
        code: RETURN,
        jt: 0,
        jf: 0,
        k: ALLOW,
    }
}

fn program(ranges: &[(u32, u32)], exceptions: &[Exception], foreign: Foreign) -> Vec<libc::sock_filter> {
    let mut tail = Tail::default();
    tail.search(&stretches(ranges, exceptions));
    let others = match foreign {
        Foreign::Refused => Some(refuse(libc::ENOSYS)),
        Foreign::Free => Some(allow()),
        Foreign::Alike => None,
    };
    let mut program = Vec::with_capacity(4 + tail.reversed.len());
    if let Some(answer) = others {
        program.extend([op(LOAD, 0, 0, ARCHITECTURE), op(JUMP_EQ, 1, 0, OURS), answer]);
    }
    program.push(op(LOAD, 0, 0, NUMBER));
    program.extend(tail.reversed.into_iter().rev());
    program
}

/// The filter's action for a range of system call numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Answer {
    /// Argument checks, which are evaluated first.
    checks: Vec<Check>,
    /// The errno to return if no check matches. `None` allows the call.
    errno: Option<i32>,
}

/// Assembles a BPF program from its last instruction to its first. BPF jumps only go forward, so this order
/// lets a jump reuse an action that was already emitted. Program size matters because the kernel compiles the
/// filter on every container start.
#[derive(Default)]
struct Tail {
    reversed: Vec<libc::sock_filter>,
    /// Emitted actions, nearest last, each with the index of its first instruction in `reversed`.
    answers: Vec<(Answer, usize)>,
}

impl Tail {
    /// Emits a binary search that dispatches the system call number in the accumulator to its action. Returns
    /// the index of the entry point, which is the last emitted instruction unless an existing action was
    /// reused.
    ///
    /// The kernel evaluates every number when it installs a filter, so a linear scan would cost more than the
    /// rest of the container start.
    fn search(&mut self, stretches: &[(u32, Answer)]) -> usize {
        let (low, high) = stretches.split_at(stretches.len() / 2);
        let Some((middle, answer)) = high.first() else {
            return 0;
        };
        if low.is_empty() {
            return self.answer(answer);
        }
        let high = self.search(high);
        let low = self.search(low);
        let (high, low) = (self.within_reach(high), self.within_reach(low));
        let (up, down) = (self.distance(high) as u8, self.distance(low) as u8);
        self.push(op(JUMP_GE, up, down, *middle))
    }

    fn answer(&mut self, answer: &Answer) -> usize {
        let known = self.answers.iter().rfind(|(other, _)| other == answer);
        if let Some((_, place)) = known.filter(|(_, place)| self.distance(*place) < NEAR) {
            return *place;
        }
        self.push(answer.errno.map_or(allow(), refuse));
        for check in answer.checks.iter().rev() {
            self.reversed.extend(check.reversed());
        }
        let place = self.reversed.len() - 1;
        self.answers.push((answer.clone(), place));
        place
    }

    /// Returns `index` if a conditional jump can reach it. Otherwise emits an unconditional jump to `index`
    /// and returns the index of that jump.
    fn within_reach(&mut self, place: usize) -> usize {
        match self.distance(place) {
            // The limit leaves space for one more jump that may be inserted in between.
            ..=FARTHEST => place,
            skipped => self.push(op(JUMP, 0, 0, skipped as u32)),
        }
    }

    /// Returns the number of instructions between `index` and the next instruction to be pushed.
    fn distance(&self, place: usize) -> usize {
        self.reversed.len().saturating_sub(place + 1)
    }

    fn push(&mut self, instruction: libc::sock_filter) -> usize {
        self.reversed.push(instruction);
        self.reversed.len() - 1
    }
}

/// Partitions all system call numbers into ascending segments. Returns the first number and the action of
/// each segment.
fn stretches(ranges: &[(u32, u32)], exceptions: &[Exception]) -> Vec<(u32, Answer)> {
    let listed = ranges.last().map_or(0, |(_, last)| last.saturating_add(1));
    let mut firsts = Vec::with_capacity(2 + 2 * (ranges.len() + exceptions.len()));
    firsts.extend([0, listed]);
    firsts.extend(
        ranges
            .iter()
            .flat_map(|(first, last)| [*first, last.saturating_add(1)]),
    );
    let excepted = exceptions.iter().map(|exception| exception.call as u32);
    firsts.extend(excepted.flat_map(|call| [call, call.saturating_add(1)]));
    firsts.sort_unstable();
    firsts.dedup();
    let allowed = |call: u32| {
        ranges
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&call))
    };
    let errno = |call: u32| match call {
        _ if allowed(call) => None,
        _ if call >= listed => Some(libc::ENOSYS),
        _ => Some(libc::EPERM),
    };
    let answer = |call: u32| {
        let of_call = exceptions.iter().filter(|e| e.call as u32 == call);
        let mut checks: Vec<Check> = of_call.map(|e| e.check).collect();
        // Checks that follow an unconditional check are unreachable.
        let end = checks.iter().position(Check::is_unconditional);
        let last = end.and_then(|end| checks.drain(end..).next());
        let errno = last.map_or_else(|| errno(call), |check| Some(check.errno));
        Answer { checks, errno }
    };
    let mut stretches: Vec<_> = firsts.into_iter().map(|call| (call, answer(call))).collect();
    stretches.dedup_by(|next, before| next.1 == before.1);
    stretches
}

/// Merges system call numbers into ascending, disjoint and non-adjacent inclusive ranges.
fn ranges(calls: &[&[i64]]) -> Vec<(u32, u32)> {
    let mut all = Vec::with_capacity(calls.iter().map(|list| list.len()).sum());
    all.extend(
        calls
            .iter()
            .flat_map(|list| list.iter())
            .filter_map(|n| u32::try_from(*n).ok()),
    );
    let mut calls: Vec<u32> = all;
    calls.sort_unstable();
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for call in calls {
        match ranges.last_mut() {
            Some((_, last)) if call <= last.saturating_add(1) => *last = call,
            _ => ranges.push((call, call)),
        }
    }
    ranges
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    #[test]
    fn ranges_join_neighbours() {
        assert_eq!(ranges(&[&[5, 1, 2], &[2, 3, 9]]), [(1, 3), (5, 5), (9, 9)]);
        assert!(ranges(&[]).is_empty());
    }

    /// Runs `program` for a native system call with the given low argument halves. Returns the filter's
    /// result and the number of instructions executed.
    fn evaluate(program: &[libc::sock_filter], call: u32, arguments: [u32; 2]) -> (u32, usize) {
        run(program, OURS, call, &arguments)
    }

    /// Returns the errno that `program` produces for a system call, or `None` if the call is allowed.
    pub fn errno(
        program: &[libc::sock_filter],
        is_ours: bool,
        call: i64,
        arguments: [u32; 4],
    ) -> Option<i32> {
        let architecture = if is_ours { OURS } else { 0x4000_0003 };
        let (answer, _) = run(program, architecture, call as u32, &arguments);
        (answer != ALLOW).then_some((answer ^ ERRNO) as i32)
    }

    fn run(program: &[libc::sock_filter], architecture: u32, call: u32, arguments: &[u32]) -> (u32, usize) {
        let (mut at, mut accumulator) = (0, 0);
        for steps in 1.. {
            let i = program[at];
            at += 1;
            let holds = match i.code {
                RETURN => return (i.k, steps),
                JUMP_EQ => accumulator == i.k,
                JUMP_GE => accumulator >= i.k,
                JUMP_GT => accumulator > i.k,
                JUMP => {
                    at += i.k as usize;
                    continue;
                }
                AND => {
                    accumulator &= i.k;
                    continue;
                }
                _ => {
                    accumulator = match i.k {
                        NUMBER => call,
                        ARCHITECTURE => architecture,
                        argument => arguments[(argument - ARGUMENTS) as usize / 8],
                    };
                    continue;
                }
            };
            at += usize::from(if holds { i.jt } else { i.jf });
        }
        unreachable!()
    }

    #[test]
    fn every_number_has_its_answer_after_few_steps() {
        let calls: Vec<i64> = (0..600).filter(|n| n % 7 < 3 || n % 5 == 0).collect();
        let exceptions = [
            Exception::when(41, Condition::value(0, 40)),
            Exception::when(41, Condition::value(0, 38)),
            Exception::when(42, Condition::within(1, 9, 11)),
            Exception::when(14, Condition::bits(1, 6)),
            Exception::always(599, 38),
            Exception::always(700, 5),
        ];
        let program = allowing(&[&calls], &exceptions);
        for call in (0..800).chain([0x4000_0000, 0x4000_0001, u32::MAX]) {
            let (plain, steps) = evaluate(&program, call, [0, 0]);
            let expected = match i64::from(call) {
                599 => ERRNO | 38,
                700 => ERRNO | 5,
                n if calls.contains(&n) => ALLOW,
                n if n > 597 => ERRNO | libc::ENOSYS as u32,
                _ => ERRNO | libc::EPERM as u32,
            };
            assert_eq!(plain, expected, "{call}");
            assert!(steps <= 20, "{call}: {steps}");
        }
        let eperm = ERRNO | libc::EPERM as u32;
        for (call, arguments) in [
            (41, [40, 0]),
            (41, [38, 9]),
            (42, [0, 9]),
            (42, [1, 11]),
            (14, [0, 2]),
            (14, [7, 4]),
        ] {
            assert_eq!(evaluate(&program, call, arguments).0, eperm, "{call}");
        }
        assert_eq!(evaluate(&program, 14, [6, 1]).0, ALLOW);
        for argument in [8, 12, u32::MAX] {
            assert_eq!(evaluate(&program, 42, [10, argument]).0, ALLOW);
        }
    }

    #[test]
    fn answers_are_shared_and_far_ones_are_reached() {
        let every_third: Vec<i64> = (0..300).filter(|n| n % 3 == 0).collect();
        let shared = allowing(&[&every_third], &[]);
        assert!(
            shared.len() < 220,
            "{} instructions for 200 stretches",
            shared.len()
        );
        let calls: Vec<i64> = (0..4000).filter(|n| n % 2 == 0).collect();
        let exceptions: Vec<Exception> = (0..2000)
            .map(|n| Exception::when(2 * n, Condition::bits(0, n as u32 | 1)))
            .collect();
        let long = allowing(&[&calls], &exceptions);
        for call in 0..3999 {
            let expected = if call % 2 == 0 { ALLOW } else { ERRNO | 1 };
            assert_eq!(evaluate(&long, call, [0, 0]).0, expected, "{call}");
            assert_eq!(evaluate(&long, call, [u32::MAX, 0]).0, ERRNO | 1, "{call}");
        }
    }
}

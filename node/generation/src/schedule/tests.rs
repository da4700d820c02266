mod growth;

use super::*;

const LIMITS: Limits = with_slots(3);

const fn with_slots(slots: usize) -> Limits {
    Limits { cache: Capacity { slots, context: 2000, tokens: slots * 2000 }, waiting: 8 }
}

/// Four texts of 25 tokens, or one of 100.
const SMALL: Limits = Limits { cache: Capacity { slots: 4, context: 100, tokens: 100 }, waiting: 3 };

fn wish(id: u64, prompt: &[u32], answer_max: usize) -> SlotRequest {
    SlotRequest { id, prompt: prompt.to_vec(), answer_max, caller: id, priority: 0 }
}

/// Reads the next chunk, and answers with the token 900 where it is the last.
fn read(schedule: &mut Schedule) -> Option<(u64, usize, usize)> {
    let _ = schedule.make_room();
    let chunk = schedule.next_chunk()?;
    schedule.was_read(&chunk, Duration::from_millis(5 * chunk.tokens.len() as u64));
    if chunk.is_last {
        let _ = schedule.begin(chunk.id, 900);
    }
    Some((chunk.id, chunk.past, chunk.tokens.len()))
}

fn answering(schedule: &Schedule) -> Vec<u64> {
    schedule.step().into_iter().map(|(id, _)| id).collect()
}

#[test]
fn a_prompt_is_read_in_large_chunks_alone_and_in_small_ones_beside_answers() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(wish(1, &[7; 200], 10)).unwrap();
    assert_eq!([read(&mut schedule), read(&mut schedule)], [Some((1, 0, 128)), Some((1, 128, 72))]);
    schedule.offer(wish(2, &[8; 100], 10)).unwrap();
    // 150 ms have room for 30 tokens of 5 ms.
    let chunks: Vec<_> = std::iter::from_fn(|| read(&mut schedule)).map(|(_, _, count)| count).collect();
    assert!(chunks.len() > 2 && chunks.iter().all(|count| *count <= 32), "{chunks:?}");
    assert_eq!((chunks.iter().sum::<usize>(), answering(&schedule)), (100, vec![1, 2]));
}

#[test]
fn a_prompt_is_read_in_small_chunks_while_a_line_runs() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(wish(1, &[7; 200], 10)).unwrap();
    schedule.expect_part(true);
    assert_eq!(read(&mut schedule), Some((1, 0, 8)));
    schedule.expect_part(false);
    assert_eq!(read(&mut schedule), Some((1, 8, 128)));
}

#[test]
fn no_token_of_a_prompt_is_read_alone() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(wish(1, &[7; 129], 10)).unwrap();
    assert_eq!([read(&mut schedule), read(&mut schedule)], [Some((1, 0, 127)), Some((1, 127, 2))]);
}

#[test]
fn one_pause_that_was_too_long_makes_the_next_chunk_short() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(wish(1, &[7; 20], 10)).unwrap();
    let first = schedule.next_chunk().unwrap();
    schedule.was_read(&first, Duration::from_millis(20 * 15));
    assert_eq!(schedule.begin(1, 900), None);
    schedule.offer(wish(2, &[8; 100], 10)).unwrap();
    assert_eq!(schedule.next_chunk().unwrap().tokens.len(), 10, "as many as fit into 150 ms");
}

#[test]
fn slots_that_answer_stay_together_when_one_ends() {
    let mut schedule = Schedule::new(LIMITS);
    for id in 1..=3 {
        schedule.offer(wish(id, &[id as u32; 5], 10)).unwrap();
        read(&mut schedule);
    }
    schedule.was_stepped();
    assert_eq!(schedule.end(1), Some(Swap { one: 0, other: 2, tokens: 6 }));
    assert_eq!(answering(&schedule), [3, 2]);
    assert_eq!(schedule.end(2), None);
    assert_eq!(answering(&schedule), [3]);
    assert_eq!(schedule.step(), [(3, DecodeInput { token: 900, past: 6 })]);
}

#[test]
fn a_prompt_in_the_reading_moves_when_its_turn_to_answer_comes() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(wish(1, &[1; 300], 10)).unwrap();
    schedule.offer(wish(2, &[2; 20], 10)).unwrap();
    let first = schedule.next_chunk().unwrap();
    assert_eq!((first.id, first.slot), (2, 1), "the shorter one");
    schedule.was_read(&first, Duration::from_millis(1));
    assert_eq!(schedule.begin(2, 900), Some(Swap { one: 1, other: 0, tokens: 20 }));
    assert_eq!(schedule.next_chunk().unwrap().slot, 1);
}

#[test]
fn a_long_prompt_is_read_though_short_ones_keep_coming() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(wish(0, &[1; 1000], 10)).unwrap();
    for id in 1..200 {
        schedule.offer(wish(id, &[2; 200], 1)).unwrap();
        let chunk = schedule.next_chunk().unwrap();
        schedule.was_read(&chunk, Duration::from_millis(1));
        if chunk.is_last {
            if chunk.id == 0 {
                return;
            }
            assert_eq!(schedule.end(chunk.id), None);
        }
        schedule.waiting.truncate(2);
    }
    panic!("it was never read");
}

#[test]
fn the_next_turn_of_a_conversation_reads_only_what_is_new() {
    let mut schedule = Schedule::new(LIMITS);
    schedule.offer(wish(1, &[1, 2, 3, 4], 10)).unwrap();
    assert_eq!(read(&mut schedule), Some((1, 0, 4)));
    schedule.was_stepped();
    schedule.answer(1, 901);
    let _ = schedule.end(1);
    schedule.offer(wish(2, &[1, 2, 3, 4, 900, 901, 5, 6], 10)).unwrap();
    // The cache holds all that was read: not the last token of the answer.
    assert_eq!(read(&mut schedule), Some((2, 5, 3)));
    assert_eq!(schedule.known(2), 5);
    let _ = schedule.end(2);
    // The same once more: its last tokens are read again.
    schedule.offer(wish(3, &[1, 2, 3, 4, 900, 901, 5, 6], 10)).unwrap();
    assert_eq!(read(&mut schedule), Some((3, 6, 2)));
}

#[test]
fn a_conversation_is_not_given_up_for_a_common_greeting() {
    let mut schedule = Schedule::new(LIMITS);
    let first: Vec<u32> = (0..50).collect();
    schedule.offer(wish(1, &first, 1)).unwrap();
    read(&mut schedule);
    let _ = schedule.end(1);
    schedule.offer(wish(2, &[0, 1, 2, 99], 1)).unwrap();
    assert_eq!(schedule.next_chunk().unwrap().slot, 1);
    let _ = schedule.end(2);
    schedule.forget();
    schedule.offer(wish(3, &first, 1)).unwrap();
    assert_eq!(read(&mut schedule), Some((3, 0, 50)), "what a failed run left is not trusted");
}

#[test]
fn a_request_waits_for_a_slot_and_for_tokens() {
    let mut schedule = Schedule::new(SMALL);
    schedule.offer(wish(1, &[1; 55], 5)).unwrap();
    schedule.offer(wish(2, &[2; 55], 5)).unwrap();
    schedule.offer(wish(3, &[3; 10], 10)).unwrap();
    assert_eq!(schedule.offer(wish(4, &[4; 10], 10)).unwrap_err().id, 4);
    assert_eq!((read(&mut schedule), read(&mut schedule)), (Some((1, 0, 55)), None));
    let _ = schedule.end(1);
    assert_eq!((read(&mut schedule), read(&mut schedule)), (Some((2, 0, 55)), None));
    let _ = schedule.end(2);
    assert_eq!(read(&mut schedule), Some((3, 0, 10)));
    let _ = schedule.end(3);
    assert!(schedule.is_idle());
}

#[test]
fn a_long_text_waits_until_few_enough_run_and_nobody_passes_it() {
    let mut schedule = Schedule::new(SMALL);
    for id in 1..=3 {
        schedule.offer(wish(id, &[id as u32; 5], 20)).unwrap();
        read(&mut schedule);
    }
    schedule.offer(wish(4, &[4; 30], 5)).unwrap();
    schedule.offer(wish(5, &[5; 5], 5)).unwrap();
    let _ = schedule.end(1);
    assert_eq!(read(&mut schedule), None, "beside 35 tokens there is room for one more text");
    let _ = schedule.end(3);
    let kept = vec![CachedPrefix { slot: 0, tokens: 5 }, CachedPrefix { slot: 1, tokens: 5 }];
    assert_eq!(schedule.make_room(), Some(Resize { layout: Layout { slots: 2, slot_tokens: 50 }, kept }));
    assert_eq!((read(&mut schedule), read(&mut schedule)), (Some((4, 0, 30)), None));
    assert_eq!(answering(&schedule), [2, 4]);

    let _ = schedule.end(4);
    for id in [6, 7] {
        schedule.offer(wish(id, &[id as u32; 5], 5)).unwrap();
    }
    while read(&mut schedule).is_some() {}
    assert_eq!(answering(&schedule), [2, 5, 6, 7], "all rows are there again");
}

#[test]
fn a_long_conversation_is_kept_while_short_texts_have_room_beside_it() {
    let mut schedule = Schedule::new(SMALL);
    let conversation: Vec<u32> = (0..60).collect();
    for (id, prompt, expected) in
        [(1, &conversation[..40], (0, 40)), (2, &[7; 5], (0, 5)), (3, &conversation, (40, 20))]
    {
        schedule.offer(wish(id, prompt, 5)).unwrap();
        assert_eq!(read(&mut schedule), Some((id, expected.0, expected.1)));
        let _ = schedule.end(id);
    }
}

#[test]
fn the_more_important_and_those_with_fewer_requests_come_first() {
    let mut schedule = Schedule::new(with_slots(1));
    let mut order = Vec::new();
    for (id, caller, priority) in [(1, 1, 0), (2, 1, 2), (3, 2, 1)] {
        schedule.offer(SlotRequest { caller, priority, ..wish(id, &[1; 5], 5) }).unwrap();
    }
    while let Some((id, ..)) = read(&mut schedule) {
        order.push(id);
        let _ = schedule.end(id);
    }
    assert_eq!(order, [3, 2, 1]);

    let mut schedule = Schedule::new(with_slots(2));
    for (id, caller) in [(1, 1), (2, 1), (3, 2)] {
        schedule.offer(SlotRequest { caller, ..wish(id, &[id as u32; 5], 5) }).unwrap();
    }
    assert_eq!([read(&mut schedule), read(&mut schedule)].map(|read| read.unwrap().0), [1, 3]);
}

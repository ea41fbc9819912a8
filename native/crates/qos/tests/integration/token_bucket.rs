use holdfast_qos::TokenBucket;

const SECOND_US: u64 = 1_000_000;

fn bucket(rate: u64) -> TokenBucket {
    let mut bucket = TokenBucket::new(SECOND_US / 4);
    bucket.set_rate(rate, 0);
    bucket
}

#[test]
fn a_greedy_caller_gets_the_rate_and_one_burst() {
    for cost in [1, 7, 5000] {
        let (mut bucket, mut now_us, mut served) = (bucket(1000), 0, 0);
        while now_us < 100 * SECOND_US {
            bucket.take(cost, now_us);
            served += cost;
            now_us += bucket.wait_us(bucket.end_of_line(), now_us);
        }
        assert!(u64::abs_diff(served, 100_250) <= cost, "{cost}: {served}");
    }
}

#[test]
fn idleness_saves_no_more_than_the_burst() {
    assert_eq!(bucket(1000).balance(3600 * SECOND_US), 250);
}

#[test]
fn a_waiting_request_follows_a_new_rate_and_a_refund() {
    let mut bucket = bucket(1000);
    bucket.take(4250, 0);
    let position = bucket.end_of_line();
    bucket.take(1, 0);
    assert_eq!(bucket.wait_us(position, 0), 4 * SECOND_US);
    bucket.set_rate(3000, SECOND_US);
    assert_eq!(bucket.wait_us(position, SECOND_US), SECOND_US);
    bucket.refund(1500);
    assert_eq!(bucket.wait_us(position, SECOND_US), SECOND_US / 2);
    bucket.set_rate(0, SECOND_US);
    assert_eq!(bucket.wait_us(position, SECOND_US), 0);
}

#[test]
fn use_without_a_limit_leaves_no_debt() {
    let mut bucket = bucket(0);
    bucket.take(1 << 40, 5);
    bucket.set_rate(1000, 5);
    assert_eq!(bucket.balance(5), 250);
}

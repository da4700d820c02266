//! Dates as Python's `strftime` writes them, in UTC: some templates tell the model today's.

use time::OffsetDateTime;

/// `seconds` since 1970 in this format. What is no mark of a date stays as it is.
pub(super) fn written(format: &str, seconds: u64) -> String {
    let time =
        i64::try_from(seconds).ok().and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    // A caller may send any number: beyond the year 9999 there is no date.
    let time = time.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (month, weekday) = (time.month().to_string(), time.weekday().to_string());
    let mut text = String::new();
    let mut letters = format.chars();
    while let Some(letter) = letters.next() {
        if letter != '%' {
            text.push(letter);
            continue;
        }
        match letters.next() {
            Some('Y') => text += &time.year().to_string(),
            Some('y') => text += &format!("{:02}", time.year() % 100),
            Some('m') => text += &format!("{:02}", u8::from(time.month())),
            Some('d') => text += &format!("{:02}", time.day()),
            Some('e') => text += &format!("{:2}", time.day()),
            Some('j') => text += &format!("{:03}", time.ordinal()),
            Some('F') => text += &written("%Y-%m-%d", seconds),
            Some('T') => text += &written("%H:%M:%S", seconds),
            Some('I') => text += &format!("{:02}", (time.hour() + 11) % 12 + 1),
            Some('p') => text += if time.hour() < 12 { "AM" } else { "PM" },
            // Without padding, as in `%-d`.
            Some('-') => {
                let mark = letters.next().filter(|mark| *mark != '-').unwrap_or('%');
                let padded = written(&String::from_iter(['%', mark]), seconds);
                text += &padded.trim().parse::<u32>().map(|number| number.to_string()).unwrap_or(padded);
            }
            Some('B') => text += &month,
            Some('b') => text += &month[..3],
            Some('A') => text += &weekday,
            Some('a') => text += &weekday[..3],
            Some('H') => text += &format!("{:02}", time.hour()),
            Some('M') => text += &format!("{:02}", time.minute()),
            Some('S') => text += &format!("{:02}", time.second()),
            Some(other) => text.extend(['%', other].into_iter().skip(usize::from(other == '%'))),
            None => text.push('%'),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_written_as_python_does() {
        assert_eq!(written("%A, %d %B %Y %H:%M:%S", 0), "Thursday, 01 January 1970 00:00:00");
        assert_eq!(written("%a %b %d %y 100%% %q", 951_782_400 + 3_599), "Tue Feb 29 00 100% %q");
        assert_eq!(written("%Y-%m-%d", 1_798_675_200), "2026-12-31");
        assert_eq!(written("%Y", u64::MAX), "1970");
    }
}

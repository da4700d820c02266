//! Dates as Python's `strftime` writes them, in UTC: some templates tell the model today's.

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];

/// From the day of the week on which 1970 began.
const DAYS: [&str; 7] = ["Thursday", "Friday", "Saturday", "Sunday", "Monday", "Tuesday", "Wednesday"];

/// `seconds` since 1970 in this format. What is no mark of a date stays as it is.
pub(super) fn written(format: &str, seconds: u64) -> String {
    let days = seconds / 86_400;
    let time = seconds % 86_400;
    let (year, month, day) = date(days);
    let month_name = MONTHS[month - 1];
    let day_name = DAYS[usize::try_from(days % 7).unwrap_or_default()];
    let mut text = String::new();
    let mut letters = format.chars();
    while let Some(letter) = letters.next() {
        if letter != '%' {
            text.push(letter);
            continue;
        }
        match letters.next() {
            Some('Y') => text += &year.to_string(),
            Some('y') => text += &format!("{:02}", year % 100),
            Some('m') => text += &format!("{month:02}"),
            Some('d') => text += &format!("{day:02}"),
            Some('B') => text += month_name,
            Some('b') => text += &month_name[..3],
            Some('A') => text += day_name,
            Some('a') => text += &day_name[..3],
            Some('H') => text += &format!("{:02}", time / 3600),
            Some('M') => text += &format!("{:02}", time / 60 % 60),
            Some('S') => text += &format!("{:02}", time % 60),
            Some(other) => text.extend(['%', other].into_iter().skip(usize::from(other == '%'))),
            None => text.push('%'),
        }
    }
    text
}

/// Year, month and day of the month.
fn date(mut days: u64) -> (u64, usize, u64) {
    let is_leap =
        |year: u64| year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    let mut year = 1970;
    loop {
        let length = 365 + u64::from(is_leap(year));
        if days < length {
            break;
        }
        days -= length;
        year += 1;
    }
    let february = 28 + u64::from(is_leap(year));
    let lengths = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let mut month = 0;
    while days >= lengths[month] {
        days -= lengths[month];
        month += 1;
    }
    (year, month + 1, days + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_written_as_python_does() {
        assert_eq!(written("%A, %d %B %Y %H:%M:%S", 0), "Thursday, 01 January 1970 00:00:00");
        assert_eq!(written("%a %b %d %y 100%% %q", 951_782_400 + 3_599), "Tue Feb 29 00 100% %q");
        assert_eq!(written("%Y-%m-%d", 1_798_675_200), "2026-12-31");
    }
}

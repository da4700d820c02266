//! Copies each line of the log into the member's buffer, as text and without secrets.

use std::fmt::{self, Write as _};

use lineside_certs::API_KEY_MARK;
use lineside_member::log_buffer::LogBuffer;
use lineside_station_camera::{holds_secret, redact};
use lineside_wire::logs::LogLevel;
use tracing::{
    Event, Level, Subscriber,
    field::Field,
    span::{Attributes, Id},
};
use tracing_subscriber::{Layer, layer::Context, registry::LookupSpan};

/// How API keys and join tokens begin.
const SECRET_PREFIXES: [&str; 2] = [API_KEY_MARK, "ls1."];

pub(super) struct BufferLayer(pub LogBuffer);

/// The fields of a span, as text.
struct SpanFields(String);

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for BufferLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut text = String::new();
        attributes.record(&mut |field: &Field, value: &dyn fmt::Debug| append(&mut text, field, value));
        context.span(id).inspect(|span| span.extensions_mut().insert(SpanFields(text)));
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| append(&mut text, field, value));
        for span in context.event_scope(event).into_iter().flatten() {
            text.extend(span.extensions().get().map(|SpanFields(fields)| fields.as_str()));
        }
        let levels = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE]
            .into_iter()
            .zip(LogLevel::ALL);
        let level = levels.filter(|(own, _)| own == event.metadata().level()).map(|(_, level)| level).next();
        self.0.push(level.unwrap_or(LogLevel::Trace), without_secrets(text.trim_start()));
        if std::thread::panicking() {
            self.0.flush();
        }
    }
}

fn append(text: &mut String, field: &Field, value: &dyn fmt::Debug) {
    // Writing to a String cannot fail.
    let _ = match field.name() {
        "message" => write!(text, " {value:?}"),
        name => write!(text, " {name}={value:?}"),
    };
}

/// Hides keys, tokens and the logins of URLs. No line is meant to have one, but a client can put one into what is logged.
pub(super) fn without_secrets(line: &str) -> String {
    let hide = |word: &str| {
        // A secret has dozens of characters, and a name may begin like one.
        let starts = SECRET_PREFIXES.iter().filter_map(|prefix| Some(word.find(prefix)? + prefix.len()));
        let url = word.find("://").map(|at| format!("x{}", word[at..].trim_end_matches(['"', ',', ')'])));
        match starts.min().filter(|at| word.len() >= at + 32) {
            Some(at) => format!("{}***", &word[..at]),
            None if url.is_some_and(|url| holds_secret(&url)) => redact(word),
            None => word.to_owned(),
        }
    };
    Vec::from_iter(line.split(' ').map(hide)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_the_rest_stays() {
        let key = lineside_certs::WholeApiKey::random();
        assert_eq!(
            without_secrets(&format!("failed id=\"{key}\" model=lsk_1")),
            "failed id=\"lsk_*** model=lsk_1"
        );
        assert_eq!(
            without_secrets("at url=\"rtsp://anna:hush@cam/1\" again"),
            "at url=\"rtsp://***@cam/1\" again"
        );
        assert_eq!(
            without_secrets("http://cam/a?token=hush, http://cam/b?size=2"),
            "http://cam/a?*** http://cam/b?size=2"
        );
    }
}

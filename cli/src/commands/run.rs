//! `lineside run`: sends one prompt to a language model, or chats with it on the terminal.

use std::{
    io::{self, BufRead as _, IsTerminal as _, Read as _},
    thread,
    time::Duration,
};

use clap::Args;
use lineside_client::{CallError, ChatMessage, Client, TextRequest};
use lineside_wire::{GeneratedEnd, ModelInfo, ModelState, ModelVersion};
use serde::Serialize;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::connect::{ConnectArgs, call_failed};
use crate::{
    exit::{Exit, Failure, Outcome},
    output::{self, Format, FormatArgs},
};

/// The longest prompt from a pipe, in bytes: more than any model's context.
const PROMPT_BYTES_MAX: u64 = 1 << 20;

/// Timeout for a model that is still loading.
const LOAD_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `lineside run`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RunArgs {
    /// The model's name [default: the only language model of the cluster]
    model: Option<String>,
    /// The prompt [default: read from stdin, or an interactive chat on a terminal]
    prompt: Option<String>,
    /// Only this version [default: the latest that serves]
    #[arg(long = "version", id = "model_version", value_name = "N")]
    version: Option<ModelVersion>,
    /// The system prompt
    #[arg(long, value_name = "TEXT")]
    system: Option<String>,
    /// Maximum tokens per response [default: as many as the node allows]
    #[arg(long, value_name = "N")]
    max_tokens: Option<u32>,
    /// Sampling temperature; 0 always picks the most likely token [default: the model's own]
    #[arg(long, value_name = "NUMBER")]
    temperature: Option<f32>,
    /// Random seed; the same seed gives the same response
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Continue the text as it is, without the chat template
    #[arg(long, conflicts_with = "system")]
    raw: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    format: FormatArgs,
}

/// The footer of the help text.
const EXAMPLES: &str = "\
Examples:
  lineside run smollm2 \"Why do bearings wear?\"
  lineside run smollm2                            a chat; Ctrl-D ends it, Ctrl-C stops a response
  lineside run smollm2 < question.txt";

/// The options that apply to every request of this command.
struct Generation {
    model: String,
    version: Option<ModelVersion>,
    max_tokens: Option<u32>,
    temperature: Option<f32>,
    seed: Option<u64>,
    raw: bool,
    has_route: bool,
}

/// The JSON output.
#[derive(Serialize)]
struct JsonResponse<'a> {
    model: &'a str,
    text: &'a str,
    #[serde(flatten)]
    end: Option<GeneratedEnd>,
}

impl RunArgs {
    /// Sends the prompt, and streams the response.
    pub(crate) fn run(self) -> Outcome {
        let Self { model, prompt, version, system, max_tokens, temperature, seed, raw, connect, format } =
            self;
        let prompt = match prompt {
            Some(prompt) => Some(prompt),
            None if io::stdin().is_terminal() => None,
            None => Some(read_piped_prompt()?),
        };
        connect.run(async move |client| {
            // After a timeout, the request's own error reports that the model is still loading.
            let _ = timeout(LOAD_TIMEOUT, until_loaded(client, model.as_deref(), version)).await;
            let model = match model {
                Some(model) => model,
                None => only_model(client).await?,
            };
            let has_route = super::upstreams::has_route(client, &model).await;
            let generation = Generation { model, version, max_tokens, temperature, seed, raw, has_route };
            let system = system.map(|text| ChatMessage::new("system", text));
            match prompt {
                Some(prompt) => generation.send_one(client, system, &prompt, format.output).await,
                None => generation.chat(client, system).await,
            }
        })
    }
}

fn read_piped_prompt() -> Result<String, Failure> {
    let mut text = String::new();
    let read = io::stdin().lock().take(PROMPT_BYTES_MAX + 1).read_to_string(&mut text);
    let no_prompt = |why: String| {
        Failure::new(Exit::Usage, "there is no prompt", why, "pass it after the model's name, or on stdin")
    };
    match read {
        Err(error) => Err(no_prompt(format!("stdin cannot be read: {error}"))),
        Ok(_) if text.trim().is_empty() => Err(no_prompt("stdin is empty".to_owned())),
        Ok(_) if text.len() as u64 > PROMPT_BYTES_MAX => {
            Err(no_prompt(format!("stdin has more than {PROMPT_BYTES_MAX} bytes")))
        }
        Ok(_) => Ok(text),
    }
}

/// Waits while the model is being loaded, as it is for some seconds after a node's start.
async fn until_loaded(client: &Client, name: Option<&str>, version: Option<ModelVersion>) {
    let is_loading = async || client.models().await.is_ok_and(|models| is_loading(&models, name, version));
    if !is_loading().await {
        return;
    }
    output::note(format_args!("waiting for {} to be loaded", name.unwrap_or("the models")));
    while is_loading().await {
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether no matching model is ready, and one is loading. Without a name, any loading model counts, since it is known
/// to be a language model only once it has loaded.
fn is_loading(models: &[ModelInfo], name: Option<&str>, version: Option<ModelVersion>) -> bool {
    let is_match = |model: &&ModelInfo| {
        name.is_none_or(|name| model.name.as_str() == name)
            && version.is_none_or(|version| model.version == version)
    };
    let matching = || models.iter().filter(is_match);
    let is_ready =
        |model: &ModelInfo| model.state == ModelState::Ready && (name.is_some() || is_language_model(model));
    !matching().any(is_ready) && matching().any(|model| model.state == ModelState::Loading)
}

fn is_language_model(model: &ModelInfo) -> bool {
    model.engine.as_ref().is_some_and(|engine| engine.text.is_some())
}

/// Returns the name of the cluster's only language model.
async fn only_model(client: &Client) -> Result<String, Failure> {
    let models = client.models().await.map_err(|error| call_failed(&error))?;
    let mut names: Vec<_> = models
        .iter()
        .filter(|model| is_language_model(model))
        .map(|model| model.name.as_str().to_owned())
        .collect();
    names.dedup();
    match &names[..] {
        [only] => Ok(only.clone()),
        [] => Err(Failure::new(
            Exit::Failure,
            "the cluster has no language model",
            "no node serves one",
            "docs/guides/language-models.md explains how to get one",
        )),
        several => Err(Failure::new(
            Exit::Usage,
            "there are several language models",
            several.join(", "),
            "name one of them: lineside run MODEL",
        )),
    }
}

impl Generation {
    fn request(&self, client: &Client, messages: &[ChatMessage]) -> TextRequest {
        let mut request = client.generate(&self.model);
        if self.has_route {
            request = request.via_gateway();
        }
        if self.raw {
            request = request.prompt(messages.last().map_or("", |message| &message.content));
        } else {
            for message in messages {
                request = request.message(message.clone());
            }
        }
        if let Some(ModelVersion(version)) = self.version {
            request = request.version(version);
        }
        if let Some(max_tokens) = self.max_tokens {
            request = request.max_tokens(max_tokens);
        }
        if let Some(temperature) = self.temperature {
            request = request.temperature(temperature);
        }
        if let Some(seed) = self.seed {
            request = request.seed(seed);
        }
        request
    }

    async fn send_one(
        &self,
        client: &Client,
        system: Option<ChatMessage>,
        prompt: &str,
        format: Format,
    ) -> Outcome {
        let messages: Vec<_> = system.into_iter().chain([ChatMessage::new("user", prompt)]).collect();
        let request = self.request(client, &messages);
        match format {
            Format::Table => {
                self.stream_response(request).await?;
            }
            Format::Json => {
                let response = request.send().await.map_err(|error| self.failed(&error))?;
                output::json(&JsonResponse {
                    model: &self.model,
                    text: &response.text,
                    end: Some(response.end),
                })?;
            }
        }
        Ok(Exit::Ok)
    }

    /// Streams a response to stdout, and returns its whole text.
    async fn stream_response(&self, request: TextRequest) -> Result<String, Failure> {
        let mut items = request.stream().await.map_err(|error| self.failed(&error))?;
        let mut response = String::new();
        while let Some(item) = items.next().await.map_err(|error| {
            output::note("");
            self.failed(&error)
        })? {
            output::data(&item.text)?;
            response.push_str(&item.text);
        }
        output::data("\n")?;
        Ok(response)
    }

    /// Runs an interactive chat until the input ends.
    async fn chat(&self, client: &Client, system: Option<ChatMessage>) -> Outcome {
        output::note(format_args!(
            "Chatting with {}. Ctrl-D ends the chat, Ctrl-C stops a response.",
            self.model
        ));
        let mut messages: Vec<_> = system.into_iter().collect();
        let mut lines = lines();
        loop {
            output::data("> ")?;
            let prompt = tokio::select! {
                line = lines.recv() => line,
                _ = tokio::signal::ctrl_c() => None,
            };
            let Some(prompt) = prompt else { break };
            if prompt.trim().is_empty() {
                continue;
            }
            messages.push(ChatMessage::new("user", prompt));
            let response = tokio::select! {
                response = self.stream_response(self.request(client, &messages)) => response,
                _ = tokio::signal::ctrl_c() => {
                    output::data("\n")?;
                    messages.pop();
                    continue;
                }
            };
            match response {
                Ok(response) => messages.push(ChatMessage::new("assistant", response)),
                // The chat continues, since the next prompt may succeed.
                Err(failure) => {
                    output::note(failure.why());
                    messages.pop();
                }
            }
        }
        output::data("\n")?;
        Ok(Exit::Ok)
    }

    /// Converts the error of a generation that failed, before or after its first token, into a failure.
    fn failed(&self, error: &CallError) -> Failure {
        let remedy = match error {
            CallError::UnknownModel { .. } | CallError::UnknownVersion { .. } => {
                "`lineside models` lists the models"
            }
            CallError::NoNode { .. } => "`lineside status` shows what is wrong",
            CallError::AllBusy { .. } | CallError::Late { .. } => "try again, or add a node",
            CallError::Lost { .. } => "try again",
            CallError::Refused { .. } => {
                "`lineside models` shows the language models and their context lengths"
            }
        };
        Failure::new(Exit::Failure, format!("the request to {} failed", self.model), error, remedy)
    }
}

/// Returns the lines of stdin. A detached thread reads them, and ends with the process.
fn lines() -> mpsc::Receiver<String> {
    let (line, lines) = mpsc::channel(1);
    thread::spawn(move || {
        // Stops when stdin is closed or the chat has ended.
        for text in io::stdin().lock().lines().map_while(Result::ok) {
            if line.blocking_send(text).is_err() {
                return;
            }
        }
    });
    lines
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::commands::models::tests::model;

    #[test]
    fn a_model_is_awaited_only_while_no_version_is_ready() {
        let next = ModelInfo { version: ModelVersion(2), ..model("talk", ModelState::Loading) };
        let models = [
            model("add", ModelState::Ready),
            model("spell", ModelState::Loading),
            model("talk", ModelState::Ready),
            next,
        ];
        let waits = |name, version: Option<u64>| is_loading(&models, name, version.map(ModelVersion));
        assert!(waits(Some("spell"), None) && waits(Some("talk"), Some(2)) && waits(None, None));
        assert!(!waits(Some("talk"), None) && !waits(Some("add"), None) && !waits(Some("unknown"), None));
    }
}

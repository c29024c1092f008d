//! The types that describe a route.
//!
//! Deliberately not here: the rows (`routes.rs`).

use crate::request::Method;

/// What a route does.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Returns a string's bytes.
    KvGet,
    /// Sets a string.
    KvPut,
    /// Removes a key.
    KvDelete,
    /// Returns a JSON document or a part of it.
    JsonGet,
    /// Sets or patches a JSON document.
    JsonWrite,
    /// Lists keys by prefix.
    Keys,
    /// Searches an index.
    Search,
    /// Adds to a list.
    ListPush,
    /// Removes from a list.
    ListPop,
    /// Adds a job to a queue.
    JobAdd,
    /// Gives jobs to a worker.
    JobTake,
    /// Streams jobs to a worker.
    JobStream,
    /// Returns a job that a worker failed to do.
    JobFail,
    /// Returns how a job ended.
    JobResult,
    /// Returns the AMQP properties of a job.
    JobProperties,
    /// Lists AMQP declarations and consumers.
    Topology,
    /// Publishes to an AMQP exchange.
    MessagePublish,
    /// Returns a presigned URL of a blob.
    BlobShare,
    /// Returns a blob.
    BlobGet,
    /// Stores a blob.
    BlobPut,
    /// Begins or names an upload.
    BlobPost,
    /// Removes a blob.
    BlobDelete,
    /// Lists blobs.
    BlobList,
    /// Lists the members of the cluster.
    Cluster,
    /// Runs a command.
    Command,
    /// Runs a command whose arguments are in the path.
    PathCommand,
    /// Runs several commands independently.
    Pipeline,
    /// Runs several commands as one transaction.
    MultiExec,
    /// Runs several commands, independently or as one transaction.
    Batch,
    /// Says which commands the user may run, and runs none.
    Allowed,
    /// Returns the API's description.
    Document,
    /// Returns the description as a page.
    Reference,
    /// Streams messages.
    Subscribe,
    /// Streams messages in the format that clients of hosted Redis services expect.
    SubscribeHosted,
    /// Streams changes of keys.
    Changes,
    /// Runs the command with these arguments.
    Run(&'static [ArgSource], ReplyFormat),
}

impl Action {
    /// Whether the last part of the path may have slashes.
    pub const fn is_open(self) -> bool {
        matches!(
            self,
            Action::PathCommand
                | Action::BlobGet
                | Action::BlobPut
                | Action::BlobPost
                | Action::BlobDelete
                | Action::BlobShare
        )
    }
}

/// Where an argument, or several, come from.
#[derive(Clone, Copy, Debug)]
pub enum ArgSource {
    /// This literal.
    Is(&'static str),
    /// A captured part of the path.
    Path(usize),
    /// A parameter, with its default.
    Query(&'static str, &'static str),
    /// The whole body.
    Body,
    /// The elements of the body's array.
    Elements,
    /// Names and values of the body's object.
    Pairs,
    /// As `Pairs`, each value before its name.
    PairsReversed,
}

/// How the command's reply is converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyFormat {
    /// The bytes of a string; 404 if there is none.
    Bytes,
    /// JSON; null is 404.
    Json,
    /// Always 204.
    Done,
    /// 204 for 1, 404 for 0.
    Found,
}

/// Where a parameter is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// In a segment of the path.
    Path,
    /// In the query.
    Query,
    /// In a header.
    Header,
}

/// A parameter of a route.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// Where the request carries it.
    pub place: Location,
    /// Its type in JSON schema.
    pub kind: &'static str,
    /// Its purpose, in a sentence.
    pub summary: &'static str,
}

/// One row.
#[derive(Debug)]
pub struct Route {
    /// The method; GET rows serve HEAD as well.
    pub method: Method,
    /// The path, with `{name}` for variable parts.
    pub path: &'static str,
    /// What serves it.
    pub action: Action,
    /// What it does, in a sentence.
    pub summary: &'static str,
    /// Its parameters, in addition to those of [`COMMON_PARAMETERS`](super::routes::COMMON_PARAMETERS).
    pub parameters: &'static [Parameter],
    /// The content type of its body, if it has one.
    pub body: Option<&'static str>,
    /// The statuses it can return and their meaning, in addition to
    /// [`COMMON_STATUSES`](super::routes::COMMON_STATUSES).
    pub statuses: &'static [(u16, &'static str)],
    /// It may block.
    pub may_wait: bool,
}

/// A parameter of a route.
pub const fn parameter(name: &'static str, place: Location, kind: &'static str, summary: &'static str) -> Parameter {
    Parameter { name, place, kind, summary }
}

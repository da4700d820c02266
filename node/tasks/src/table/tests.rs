mod reader;
mod serving;

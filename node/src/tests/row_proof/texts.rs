//! Random chains of the text operators, also with the ranks and attributes that mix rows.

use super::{
    random_graph::Data::{Floats, Int, Ints, Text, Texts},
    step::Step,
};

impl Step<'_> {
    /// Maps numbers to texts of unequal lengths, and those back to numbers.
    pub(super) fn texts(&mut self, x: &str) -> String {
        let mut x = x.to_owned();
        if self.rank() > 1 && self.chance(0.7) {
            let (rows, column) = (self.list(&[-1]), self.node("Flatten", &[&x], []));
            x = self.slice(&column, 1, [0, 1, 1]);
            if self.chance(0.7) {
                x = self.node("Reshape", &[&x, &rows], []);
            }
        }
        let sign = self.node("Sign", &[&x], []);
        let is_marked = self.chance(0.3);
        let texts = ["Oil", "oil leak oil", "", if is_marked { "" } else { "stop" }, "leak # hot oil"];
        let texts = [
            ("keys_floats", Floats(vec![-1.0, 1.0])),
            ("values_strings", Texts(vec![self.pick(&texts), self.pick(&texts)])),
        ];
        x = self.node("LabelEncoder", &[&sign], texts);
        self.last().domain = "ai.onnx.ml";
        if self.chance(0.5) {
            let stop_words = self.chance(0.3).then(|| ("stopwords", Texts(vec!["stop", "Oil"])));
            let attributes =
                [("case_change_action", Text("LOWER")), ("is_case_sensitive", Int(1)), ("locale", Text("C"))];
            x = self.node("StringNormalizer", &[&x], attributes.into_iter().chain(stop_words));
        }
        if self.chance(0.85) {
            let attributes = [
                ("mark", Int(is_marked.into())),
                ("mincharnum", Int(1)),
                ("pad_value", Text(self.word("# # # ~ oil"))),
                ("tokenexp", Text("[a-zA-Z#]+")),
            ];
            x = self.node("Tokenizer", &[&x], attributes);
            self.last().domain = "com.microsoft";
        }
        if self.chance(0.7) {
            x = self.node("Flatten", &[&x], []);
        }
        if self.chance(0.15) {
            let y = self.node(
                "LabelEncoder",
                &[&x],
                [("keys_strings", Texts(vec!["oil"])), ("values_floats", Floats(vec![1.0]))],
            );
            self.last().domain = "ai.onnx.ml";
            return y;
        }
        // The mark of a text's start, or perhaps the padding.
        let word = if is_marked { "\u{2}" } else { self.word("hot #") };
        self.tf_idf(&x, word)
    }

    fn tf_idf(&mut self, x: &str, word: &'static str) -> String {
        let attributes = [
            ("mode", Text(self.word("TF IDF"))),
            ("min_gram_length", Int(1)),
            ("max_gram_length", Int(2)),
            ("max_skip_count", Int(self.int(0, 1))),
            ("pool_strings", Texts(vec!["oil", "leak", word, "oil", "oil", "oil", "leak"])),
            ("ngram_counts", Ints(vec![0, 3])),
            ("ngram_indexes", Ints((0..5).collect())),
        ];
        self.node("TfIdfVectorizer", &[x], attributes)
    }
}

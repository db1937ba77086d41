"""Save a tiny chat model with random weights, and its tokenizer, in the directory that the argument names."""

import sys

import tokenizers
import torch
import transformers

WORDS = ["<pad>", "<end>", "<unknown>", "yes", "no", "plus", *"0123456789"]
# The last words are the judged answer's, so that the verdict of a random model depends on that answer.
TEMPLATE = "{{ messages[-1].content.splitlines()[1] }}"

words = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: i for i, word in enumerate(WORDS)}, "<unknown>"))
words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
tokenizer = transformers.PreTrainedTokenizerFast(
    tokenizer_object=words, pad_token="<pad>", eos_token="<end>", chat_template=TEMPLATE
)
tokenizer.save_pretrained(sys.argv[1])

torch.manual_seed(0)
config = transformers.LlamaConfig(
    vocab_size=len(WORDS),
    hidden_size=8,
    intermediate_size=16,
    num_hidden_layers=1,
    num_attention_heads=2,
    pad_token_id=0,
    eos_token_id=1,
)
transformers.LlamaForCausalLM(config).save_pretrained(sys.argv[1])

"""Contains the completion scripts for bash, zsh and fish, and the code that answers them.

Each script passes the command line to `lockd` in the environment, and reads one candidate per line. For bash, a line is
the text to insert. For zsh and fish, a tab and a description may follow. A line of the byte 1 and `file` or `dir` tells
the shell to complete paths itself.
"""

import os
import re
import shlex

from click.shell_completion import CompletionItem, ShellComplete, add_completion_class

VARIABLE = "_LOCKD_COMPLETE"
"""A completion script sets this environment variable when it asks `lockd` for candidates."""

_SPECIAL = re.compile(r"([^\w@%+=:,./-])")  # These characters must be escaped for bash.
_ESCAPES_IN = {
    "'": str.maketrans({"'": r"'\''"}),
    '"': str.maketrans({"\\": r"\\", '"': r"\"", "$": r"\$", "`": r"\`", "!": r'"\!"'}),
}
"""How to write bash's special characters inside each kind of quotes."""
_PATH_MARKER = "\x01"
_BREAKS = (":", "=")  # characters at which bash begins a new word

_BASH = r"""# lockd completion for bash
_lockd() {
    local line place
    COMPREPLY=()
    if [[ ${COMP_WORDS[1]} == run ]]; then
        for ((place = 2; place < COMP_CWORD; place++)); do
            if [[ ${COMP_WORDS[place]} == -- ]]; then
                if declare -F _command_offset > /dev/null; then _command_offset $((place + 1)); fi
                return
            fi
        done
    fi
    while IFS= read -r line; do
        case $line in
            $'\001'file) compopt -o default -o bashdefault ;;
            $'\001'dir) compopt -o dirnames ;;
            ?*) COMPREPLY+=("$line") ;;
        esac
    done < <(COMP_LINE="${COMP_LINE:0:COMP_POINT}" COMP_WORDS="${COMP_WORDS[COMP_CWORD]}" \
        _LOCKD_COMPLETE=lockd-bash_complete "${1/#\~/$HOME}" 2> /dev/null)
}
complete -o nosort -F _lockd lockd
"""

_ZSH = r"""#compdef lockd
# lockd completion for zsh
_lockd() {
    local -a values shown
    local value help place
    place=${words[(i)--]}
    if [[ ${words[2]} == run ]] && (( place < CURRENT )); then
        words=("${(@)words[place + 1, -1]}")
        (( CURRENT -= place ))
        _normal
        return
    fi
    while IFS=$'\t' read -r value help; do
        [[ -n $value ]] || continue
        values+=("$value")
        shown+=("$value${help:+  -- $help}")
    done < <(COMP_WORDS="${(F)${(@Q)words[1, CURRENT]}}" _LOCKD_COMPLETE=lockd-zsh_complete \
        ${(Q)~words[1]} 2> /dev/null)
    case ${values[1]} in
        $'\001'file) _files ;;
        $'\001'dir) _files -/ ;;
        *) (( $#values )) && compadd -l -d shown -V lockd -a values ;;
    esac
}
(( $+functions[compdef] )) || { autoload -Uz compinit && compinit }
if [[ ${zsh_eval_context[-1]} == loadautofunc ]]; then _lockd "$@"; else compdef _lockd lockd; fi
"""

_FISH = r"""# lockd completion for fish
function __lockd_complete
    set -l words (commandline -opc)
    set -l current (commandline -ct)
    if contains -- -- $words
        __fish_complete_path $current
        return
    end
    set -l all (string join \n -- $words "$current" end | string collect)
    set -l answer (env _LOCKD_COMPLETE=lockd-fish_complete COMP_WORDS=$all $words[1] 2> /dev/null)
    test -n "$answer"; or return
    switch "$answer[1]"
        case \x01file \x01dir
            __fish_complete_path $current
        case '*'
            string join \n -- $answer
    end
end
complete --command lockd --no-files --keep-order --arguments '(__lockd_complete)'
"""


class _Shell(ShellComplete):
    """The base class of the completers. It reads the words from COMP_WORDS, one per line."""

    def get_completion_args(self) -> tuple[list[str], str]:
        *words, incomplete = os.environ["COMP_WORDS"].split("\n")
        return words[1:], incomplete

    def complete(self) -> str:
        words, incomplete = self.get_completion_args()
        option, equals, _ = incomplete.partition("=")
        # click completes only the part after the `=`.
        before = option + equals if equals and option.startswith("--") else ""
        partial_word = incomplete
        if words and words[-1].startswith("-") and words[-1] != "--" and not incomplete.startswith("-"):
            # click does not parse the arguments if the last option lacks its value.
            partial_word = f"{words.pop()}={incomplete}"
        items = self.get_completions(words, partial_word)
        return "\n".join(
            f"{_PATH_MARKER}{item.type}" if item.type != "plain" else self.shown(before + item.value, item, incomplete)
            for item in items
        )

    def shown(self, value: str, item: CompletionItem[str], _incomplete: str) -> str:
        help = " ".join((item.help or "").split())
        return f"{value}\t{help}" if help else value


class _Zsh(_Shell):
    name = "lockd-zsh"

    def get_completion_args(self) -> tuple[list[str], str]:
        words, incomplete = super().get_completion_args()
        return words, incomplete.lstrip("'\"")  # zsh handles an open quote itself.


class _Fish(_Shell):
    """Completes for fish. fish drops an empty last line, so its script appends a dummy word, which is removed here."""

    name = "lockd-fish"

    def get_completion_args(self) -> tuple[list[str], str]:
        words, _ = super().get_completion_args()
        return words[:-1], words[-1]


class _Bash(_Shell):
    """Completes for bash, which splits words at `:` and `=`, and inserts candidates without quoting them."""

    name = "lockd-bash"

    def get_completion_args(self) -> tuple[list[str], str]:
        words, _ = _split_words(os.environ["COMP_LINE"])
        return words[1:-1], words[-1]

    def shown(self, value: str, _item: CompletionItem[str], incomplete: str) -> str:
        """Returns the text to insert, escaped for its place in the line."""
        line, current = os.environ["COMP_LINE"], os.environ["COMP_WORDS"]  # The latter is bash's last word.
        _, quote = _split_words(line)
        if quote:  # bash replaces only what follows the quote.
            before, _, replaced = line.rpartition(quote)
            text = value[len(incomplete) - len(replaced) :].translate(_ESCAPES_IN[quote])
            # `$'…'` has other escapes, and readline takes a leading quote for the one that the user has typed.
            return "" if before.endswith("$") or text.startswith(quote) else text
        replaced = "" if current in _BREAKS else _split_words(current)[0][-1]
        return _SPECIAL.sub(r"\\\1", value[len(incomplete) - len(replaced) :])


def _split_words(line: str) -> tuple[list[str], str]:
    """Splits a line into words as a shell does, and also returns the quote that is still open, if any.

    The last word may be incomplete, and is empty after a space.
    """
    lexer = shlex.shlex(line, posix=True, punctuation_chars=False)
    lexer.whitespace_split, lexer.commenters = True, ""
    words: list[str] = []
    try:
        words += lexer
    except ValueError:  # The line ends inside quotes, or with a backslash.
        return [*words, lexer.token], lexer.state  # type: ignore[attr-defined]  # The stubs lack this attribute.
    has_ended = not words or (line[-1:].isspace() and line[-2:-1] != "\\")
    return [*words, ""] if has_ended else words, ""


def register() -> None:
    """Registers our completers with click, next to its own, whose scripts a user may have installed."""
    for shell in (_Bash, _Zsh, _Fish):
        add_completion_class(shell)


SCRIPTS = {"bash": _BASH, "zsh": _ZSH, "fish": _FISH}

/**
 * Tab completion scripts for bash, zsh and fish. Each pipes the command line up to the cursor to
 * `weir __complete`, which prints `files` or `words` and then one candidate per line. The scripts
 * never evaluate that text, because it can contain file names chosen by other users.
 */
import { isPrintable } from "../../lib/printable.ts";

export const scripts = {
  bash: `_weir() {
  local answer
  mapfile -t answer < <(printf %s "\${COMP_LINE:0:COMP_POINT}" | command weir __complete bash -- "$2" 2>/dev/null)
  COMPREPLY=("\${answer[@]:1}")
  [[ \${answer[0]-} == files ]] && compopt -o default
  [[ \${COMPREPLY[0]-} == */ ]] && compopt -o nospace
  return 0
}
complete -F _weir weir
`,
  zsh: `#compdef weir
_weir() {
  local -a answer directories others
  local line
  answer=("\${(@f)$(print -rn -- "\${(j: :)words[1,CURRENT]}" | command weir __complete zsh 2>/dev/null)}")
  compset -P 1 '--[a-z-]##='
  [[ $answer[1] == files ]] && { _files; return }
  for line in "\${(@)answer[2,-1]}"; do
    if [[ $line == */ ]]; then directories+=("$line"); else others+=("$line"); fi
  done
  _describe weir others -- directories -S ''
}
if [[ $funcstack[1] == _weir ]]; then _weir "$@"; else compdef _weir weir; fi
`,
  fish: `function __weir_complete
  set -l line (commandline -cp | string collect)
  set -l answer (printf %s "$line" | command weir __complete fish 2>/dev/null)
  if test "$answer[1]" = files
    # A command without completions of its own gets file names.
    complete -C "__weir_files "(commandline -ct)
  else
    string join -- \\n $answer[2..]
  end
end
complete -c weir -f -a '(__weir_complete)'
`,
};

export type Shell = keyof typeof scripts;

export interface Line {
  /** The words without their quoting. The last one is being completed, and may be empty. */
  readonly words: readonly string[];
  /** The quote that is open at the cursor, or "". */
  readonly quote: string;
  /** Whether the line ends with a backslash that has nothing to escape yet. */
  readonly isEscaped: boolean;
}

/**
 * Splits a partly typed command line into words. Unlike library parsers, accepts unclosed quotes.
 */
export function splitLine(text: string): Line {
  const words: string[] = [];
  let word: string | undefined;
  let quote = "";
  let isEscaped = false;
  const append = (more: string) => (word = (word ?? "") + more);
  for (const character of text.replaceAll("\\\n", "")) {
    if (isEscaped) {
      append(quote === '"' && !/["$`\\]/.test(character) ? `\\${character}` : character);
      isEscaped = false;
    } else if (character === "\\" && quote !== "'") isEscaped = true;
    else if (character === quote || (quote === "" && /["']/.test(character))) {
      quote = quote === "" ? character : "";
      append("");
    } else if (quote !== "" || !/[ \t\n]/.test(character)) append(character);
    else if (word !== undefined) {
      words.push(word);
      word = undefined;
    }
  }
  return { words: [...words, word ?? ""], quote, isEscaped };
}

/** A completion of the last word. */
export interface Candidate {
  /** The text to append to the word. */
  readonly rest: string;
  readonly description?: string | undefined;
}

/**
 * Formats a candidate, or returns undefined if it cannot be inserted safely. `replaced` is the
 * text that bash will replace: the end of the last word, as it was typed.
 */
export function candidateLine(
  shell: Shell,
  line: Line,
  replaced: string,
  { rest, description }: Candidate,
): string | undefined {
  // Skip candidates with control characters, which the terminal might interpret and which would
  // break the output format of one candidate per line.
  if (!isPrintable(rest)) return undefined;
  const word = line.words.at(-1)! + rest;
  if (shell === "fish") return description ? `${word}\t${description}` : word;
  if (shell === "zsh") {
    const value = word.replace(/^--[a-z-]+=/, "").replace(/[\\:]/g, "\\$&");
    return description ? `${value}:${description}` : value;
  }
  // Unlike the other shells, bash inserts a candidate without quoting it.
  const kept = line.isEscaped ? replaced.slice(0, -1) : replaced;
  if (line.quote === "'") return rest.includes("'") ? undefined : kept + rest;
  if (line.quote === "") return kept + rest.replace(/[^\w/.,+\-\P{ASCII}]/gu, "\\$&");
  return /["!]/.test(rest) ? undefined : kept + rest.replace(/[$`\\]/g, "\\$&");
}

/** Controls that choose what a screen shows. */

/** A row of buttons of which one is selected. `options` maps values to their labels. */
export function Segmented<Value extends string>(props: {
  label: string;
  options: Record<Value, string>;
  value: string | undefined;
  onChange: (value: Value) => void;
}) {
  return (
    <div class="segmented" role="group" aria-label={props.label}>
      {(Object.keys(props.options) as Value[]).map((value) => (
        <button aria-pressed={value === props.value} onClick={() => props.onChange(value)}>
          {props.options[value]}
        </button>
      ))}
    </div>
  );
}

export function Search(props: { label: string; value: string; onChange: (text: string) => void }) {
  return (
    <input
      type="search"
      aria-label={props.label}
      placeholder={props.label}
      value={props.value}
      onInput={(event) => props.onChange(event.currentTarget.value)}
    />
  );
}

/** Tells whether `text` contains every word of `search`, in any case. */
export function matches(text: string, search: string): boolean {
  const haystack = text.toLowerCase();
  return search.split(" ").every((word) => haystack.includes(word.toLowerCase()));
}

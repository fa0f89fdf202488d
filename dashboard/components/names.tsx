/** Shows names and paths, which any user can choose. */
import { printable, unprintable } from "../lib/names.ts";
import { href } from "../lib/router.ts";

/** Escapes are highlighted, to tell them from a name that contains the same characters. */
export function Name({ text }: { text: string }) {
  const parts = text.split(unprintable);
  return (
    <bdi class="name" dir="ltr">
      {parts.map((part, i) => (i % 2 === 0 ? part : <mark class="warn">{printable(part)}</mark>))}
    </bdi>
  );
}

/** Links to a path in the file browser. */
export function PathLink({ path }: { path: string }) {
  return (
    <a class="plain-link" href={href("/files", { path })}>
      <Name text={path} />
    </a>
  );
}

/** Keeps YAML from changing the values of a pipeline, which end up in paths and commands. */
import { type Document, isPair, isScalar, type Node, type Scalar, visit } from "yaml";

/** The keys below which `null` and `~` are text for a program, and not a missing setting. */
const freeTextKeys = new Set<unknown>(["params", "env", "labels", "run", "foreach"]);

/** Compares keys by their text, so that `3.1` and `3.10` are two entries of a `foreach`. */
export function isSameKey(a: unknown, b: unknown): boolean {
  return isScalar(a) && isScalar(b) && a.source === b.source;
}

/**
 * Turns each value that would print differently, such as `True`, `007` or `1e3`, into its text.
 * Returns the places where YAML would drop some of the text instead.
 */
export function restoreText(document: Document): { offset: number; message: string }[] {
  const errors: { offset: number; message: string }[] = [];
  const refuse = (node: Node, start: string) =>
    errors.push({ offset: node.range![0], message: `a value starts with ${start}: quote it` });
  visit(document, {
    Alias(_, node) {
      if (node.resolve(document) === undefined) refuse(node, "* but names no anchor");
    },
    Scalar(_, node, ancestors) {
      // In `run: ! grep -q x {in}`, YAML takes the shell's negation for a tag.
      if (node.tag?.startsWith("!")) refuse(node, "!");
      const isFreeText = ancestors.some(
        (each) => isPair(each) && isScalar(each.key) && freeTextKeys.has(each.key.value),
      );
      if (node.value === null ? isFreeText && node.source !== "" : isChanged(node))
        node.value = node.source;
    },
  });
  return errors;
}

function isChanged({ value, source }: Scalar): boolean {
  // The symbol is the merge key `<<`.
  return typeof value !== "symbol" && String(value) !== source;
}

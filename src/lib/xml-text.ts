/** Decodes the text of XML elements. */

/** The predefined entities, with the characters that they stand for. */
export const entities = new Map([
  ["&amp;", "&"],
  ["&lt;", "<"],
  ["&gt;", ">"],
  ["&quot;", '"'],
  ["&apos;", "'"],
]);

/** Replaces the references in an element's text. @throws Error if one is invalid */
export function decodeXmlText(text: string): string {
  return text.replace(/&[^&;]*;/g, decodeReference);
}

/** Decodes a character reference or one of the five predefined entities (XML 1.0, section 4). */
function decodeReference(reference: string): string {
  const known = entities.get(reference);
  if (known !== undefined) return known;
  const code = Number(`0${/^&#(\d+|x[\da-fA-F]+);$/.exec(reference)?.[1] ?? ""}`);
  if (code === 0 || (code >= 0xd800 && code < 0xe000)) throw new Error(`"${reference}" is invalid`);
  return String.fromCodePoint(code);
}

/** Characters that XML 1.0 cannot carry, or that parsers normalize, trim or decode. */
const characters = [
  "\x01",
  "\t",
  "\n",
  "\r",
  "\r\n",
  "\x1f",
  " ",
  "&#13;",
  "\x7f",
  "\x85",
  "\u2028",
  "\ufffe",
  "\uffff",
];

/** Names (Unicode) with each such character at the start, in the middle and at the end. */
export const controlNames = characters.map((each) => `${each}x${each}y${each}`);

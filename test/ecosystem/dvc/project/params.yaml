train:
  c: 1

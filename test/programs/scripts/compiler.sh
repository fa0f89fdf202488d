# Builds a multi-file program with parallel make, then rebuilds it after changing one file.
if [ "$SHORT" ]; then count=3; else count=60; fi
mkdir include
for i in $(seq $count); do
  echo "int f$i(int);" >>include/all.h
  printf '#include <stdio.h>\n#include "include/all.h"\nint f%d(int x) { return x + %d; }\n' "$i" "$i" >"f$i.c"
done
{
  printf '#include <stdio.h>\n#include "include/all.h"\nint main(void) {\n  int x = 0;\n'
  for i in $(seq $count); do echo "  x = f$i(x);"; done
  printf '  printf("%%d\\n", x);\n  return 0;\n}\n'
} >main.c
cat >Makefile <<'MAKE'
objects = $(patsubst %.c,%.o,$(wildcard f*.c))
all: program linked
program: main.o $(objects)
	gcc -g -o $@ $^
linked: main.o all.a
	gcc -o $@ $^
all.a: $(objects)
	ar rcs $@ $^
%.o: %.c include/all.h
	gcc -g -O1 -c -o $@ $<
MAKE
make -s -j4
./program
./linked
make -q
echo 'int more;' >>f3.c
make -j4 | wc -l
make -q
strip program
./program

# make rebuilds exactly what has changed, and the program that it links on the mount runs.
cd "$M"
mkdir project
cd project
for number in $(seq $((3 * SIZE))); do
    echo "int f$number(void) { return $number; }" > "f$number.c"
    echo "int f$number(void);" >> all.h
done
{
    printf '#include <stdio.h>\n#include "all.h"\nint main(void) { printf("%%d\\n", 0'
    for number in $(seq $((3 * SIZE))); do printf ' + f%d()' "$number"; done
    printf '); }\n'
} > main.c
printf 'objects = $(patsubst %%.c,%%.o,$(wildcard *.c))\nprogram: $(objects)\n\tcc -o $@ $^\nmain.o: all.h\n' > Makefile
make --silent
./program
make
touch f2.c
make | wc --lines
sed --in-place 's/return 1;/return 100;/' f1.c
make --silent --jobs=2
./program
make clean 2>/dev/null || make --question && echo 'up to date'

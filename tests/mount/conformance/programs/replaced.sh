# shellcheck shell=bash
# Another machine replaces a running program, a library, a database and an archive that are in use.
cd "$M" || exit
/usr/bin/python3 <<'END'
import ctypes, glob, os, shutil, sqlite3, subprocess, zipfile

def publish(name, make, mode):
    make(os.path.join(os.environ['OUTSIDE'], name))
    script = f'install -m {mode} "$OUTSIDE/{name}" "$N/next"; mv "$N/next" "$N/{name}"'
    subprocess.run(f'{script}; rm "$OUTSIDE/{name}"; sync -d .; ls -l > /dev/null', shell=True, check=True)

def copy(pattern):
    return lambda path: shutil.copy(glob.glob(pattern)[0], path)

def database(word):
    def make(path):
        with sqlite3.connect(path) as connection:
            connection.execute('create table t (word)')
            connection.executemany('insert into t values (?)', [[word * 50]] * 500)
    return make

def archive(word):
    def make(path):
        with zipfile.ZipFile(path, 'w') as file:
            for name in 'first', 'second':
                file.writestr(name, word * 50000)
    return make

for mode in 755, 750:
    publish('program', copy('/bin/dash'), 755)
    script = 'echo runs; read line; printf "%x\\n" $((line * 7))'
    running = subprocess.Popen(['./program', '-c', script], stdin=-1, stdout=-1)
    print(running.stdout.readline())
    publish('program', copy('/bin/echo'), mode)
    print(subprocess.check_output(['./program', 'new']), running.communicate(b'6\n'), running.returncode)

    publish(f'{mode}.so', copy('/lib/*/libz.so.1'), 755)
    library = ctypes.CDLL(f'./{mode}.so')
    publish(f'{mode}.so', copy('/bin/true'), mode)
    print(library.crc32(0, b'value', 5))

    publish('db', database('old'), 755)
    connection = sqlite3.connect('db')
    print(connection.execute('select length(word) from t limit 1').fetchall())
    publish('db', database('new'), mode)
    for each in connection, sqlite3.connect('db'):
        print(each.execute('select substr(word, 1, 3), count(*) from t group by 1').fetchall())

    publish('zip', archive('old'), 755)
    with zipfile.ZipFile('zip') as file:
        publish('zip', archive('new'), mode)
        print([file.read(name)[:3] for name in ('second', 'first')], zipfile.ZipFile('zip').testzip())
END

# A virtual environment with pip is created on the mount, and packages are installed into it.
cd "$M"
/usr/bin/python3 -m venv environment
mkdir --parents package/greeting
echo 'def greet(): return "hello"' > package/greeting/__init__.py
cat > "$OUTSIDE/wheel.py" <<'END'
import sys, zipfile
info = 'greeting-1.0.dist-info'
with zipfile.ZipFile(sys.argv[1] + '/greeting-1.0-py3-none-any.whl', 'w') as wheel:
    wheel.write('package/greeting/__init__.py', 'greeting/__init__.py')
    wheel.writestr(info + '/METADATA', 'Metadata-Version: 2.1\nName: greeting\nVersion: 1.0\n')
    wheel.writestr(info + '/WHEEL', 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n')
    wheel.writestr(info + '/RECORD', '')
END
/usr/bin/python3 "$OUTSIDE/wheel.py" "$M"
environment/bin/pip install --quiet --no-index --disable-pip-version-check greeting-1.0-py3-none-any.whl
environment/bin/python -c 'import greeting; print(greeting.greet())'
environment/bin/pip check
environment/bin/pip uninstall --quiet --yes greeting
environment/bin/python -c 'import greeting' 2>&1 | tail --lines=1 || true

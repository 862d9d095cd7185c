function __complete_@FUNCTION@
    @VARIABLE@=fish @COMPLETER@ -- (commandline --current-process --cut-at-cursor | string collect) 2>/dev/null
end
complete --keep-order --exclusive --command @PROGRAM@ --arguments '(__complete_@FUNCTION@)'

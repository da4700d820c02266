VAR
    Out, Seen : ARRAY[0..37] OF INT;
    Request, Done, Pass : BOOL;
    Number, Recipe : INT;
    Timeout : TON;
END_VAR

Timeout(IN := Request AND NOT Done, PT := T#1500MS);    (* A little longer than the station's deadline. *)
IF NOT Request THEN
    Done := FALSE; Pass := FALSE;
ELSIF Timeout.Q THEN
    Done := TRUE;
ELSIF NOT Done AND Out[0] = 0 AND Seen[10] = 1 THEN     (* Ready *)
    Number := Number MOD 32767 + 1;
    Out[2] := Number; Out[3] := Recipe; Out[0] := 1;
ELSIF Out[0] = 1 AND Seen[12] <> 0 AND Seen[13] = Number THEN
    Pass := Seen[12] = 1 AND Seen[9] = Recipe;
    Done := TRUE;
END_IF;
IF Done OR NOT Request THEN Out[0] := 0; END_IF;
Out[1] := BOOL_TO_INT(Out[0] = 0 AND Seen[12] <> 0);    (* Acknowledge *)

CPS(Line[0], Seen[0], 22);    // The station writes during the scan, so work on a copy.
Timeout.PRE := 1500;          // A little longer than the station's deadline.
Timeout.TimerEnable := Request AND NOT Done;
TONR(Timeout);
IF NOT Request THEN
    Done := 0; Pass := 0;
ELSIF Timeout.DN THEN
    Done := 1;
ELSIF NOT Done AND (Line[0] = 0) AND (Seen[10] = 1) THEN    // Ready
    Number := Number MOD 32767 + 1;
    Line[2] := Number; Line[3] := Recipe;
    Line[0] := 1;                                           // The trigger comes last.
ELSIF (Line[0] = 1) AND (Seen[12] <> 0) AND (Seen[13] = Number) THEN
    Pass := (Seen[12] = 1) AND (Seen[9] = Recipe);
    Done := 1;
END_IF;
IF Done OR NOT Request THEN Line[0] := 0; END_IF;
IF (Line[0] = 0) AND (Seen[12] <> 0) THEN Line[1] := 1; ELSE Line[1] := 0; END_IF;    // Acknowledge

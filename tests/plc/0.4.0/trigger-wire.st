VAR
    Barrier, IsOpen, IsCrowded, Done, Pass : BOOL;
    Before, Recipe : INT;    (* Recipe stays 0 without recipes. *)
    Edge : R_TRIG;
    Window : TON;
END_VAR

Edge(CLK := Barrier);
IF Edge.Q THEN
    IsCrowded := IsOpen;     (* Two parts in one window: reject both. *)
    IsOpen := TRUE; Done := FALSE; Pass := FALSE;
    Before := Seen[17];      (* The count of images *)
END_IF;
Window(IN := IsOpen AND NOT Edge.Q, PT := T#400MS);
IF Window.Q THEN
    (* Exactly one image since the edge, and it is OK. Seen[13] is its running number. *)
    Pass := NOT IsCrowded AND Seen[12] = 1 AND Seen[9] = Recipe
        AND (Seen[17] = Before + 1 OR Before = 32767 AND Seen[17] = -32768);
    IsOpen := FALSE; Done := TRUE;
END_IF;

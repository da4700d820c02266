PROGRAM LinesideTriggerWire
VAR
    Barrier : BOOL; Recipe : INT;    (* Inputs. Recipe stays 0 without recipes. *)
    Done, Pass : BOOL;               (* Outputs, for one scan *)
    Out, Seen : ARRAY[0..37] OF INT;
    IsOpen, IsCertain : BOOL;
    Heartbeat, Beats, Expected : INT;
    Edge : R_TRIG;
    Image, Window : TON;
END_VAR

Out[3] := Recipe;
Done := FALSE; Pass := FALSE;
Edge(CLK := Barrier);
IF Edge.Q THEN
    Done := IsOpen;                  (* Two parts in one window: reject both. *)
    IsCertain := NOT IsOpen AND Beats = 2;
    IsOpen := TRUE;
    IF Seen[17] = 32767 THEN Expected := -32768; ELSE Expected := Seen[17] + 1; END_IF;    (* The count of images *)
END_IF;

(* One new heartbeat may be a late response. After two, Seen was read after the last part's image had arrived. *)
Image(IN := NOT Edge.Q, PT := T#100MS);
IF NOT Image.Q THEN
    Beats := 0;
ELSIF Seen[16] <> Heartbeat AND Beats < 2 THEN
    Beats := Beats + 1;
END_IF;
Heartbeat := Seen[16];

Window(IN := IsOpen AND NOT Edge.Q, PT := T#400MS);
IF Window.Q THEN
    (* Exactly one image since the edge, and it is OK. Seen[13] is its running number. *)
    Pass := IsCertain AND Beats = 2 AND Seen[17] = Expected AND Seen[12] = 1 AND Seen[9] = Recipe;
    IsOpen := FALSE; Done := TRUE;
END_IF;
END_PROGRAM

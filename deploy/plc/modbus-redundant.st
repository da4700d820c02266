PROGRAM LinesideRedundant
VAR_INPUT Request : BOOL; Recipe : INT; END_VAR
VAR_OUTPUT Done, Pass : BOOL; END_VAR
VAR RETAIN Active, Number, Hash6, Hash7 : INT; END_VAR
VAR
    Out, Seen : ARRAY[0..79] OF INT;
    Other, BeatA, BeatB, Index : INT;
    IsOpen, IsSteadyA, IsSteadyB, IsSteady, IsSilent, IsNewHash, IsEligible, MayLeave, MustSwitch : BOOL;
    HasHashA, HasHashB, IsKnown : BOOL;
    Timeout, SilenceA, SilenceB, NewHash, Failure, Trial, Alone : TON;
END_VAR

(* A heartbeat is steady if it last rose by a little. A late write makes it jump. *)
IF Seen[16] <> BeatA THEN IsSteadyA := NOT SilenceA.Q AND Seen[16] - BeatA > 0 AND Seen[16] - BeatA < 8; END_IF;
IF Seen[56] <> BeatB THEN IsSteadyB := NOT SilenceB.Q AND Seen[56] - BeatB > 0 AND Seen[56] - BeatB < 8; END_IF;
SilenceA(IN := Seen[16] = BeatA, PT := T#700MS);
SilenceB(IN := Seen[56] = BeatB, PT := T#700MS);
BeatA := Seen[16]; BeatB := Seen[56];
(* Without a hash it selects neither, until both show the same one, one is alone for 3 s, or one is confirmed. *)
HasHashA := IsSteadyA AND NOT SilenceA.Q AND (Seen[6] <> 0 OR Seen[7] <> 0);
HasHashB := IsSteadyB AND NOT SilenceB.Q AND (Seen[46] <> 0 OR Seen[47] <> 0);
Alone(IN := (HasHashA OR HasHashB) AND NOT (HasHashA AND HasHashB), PT := T#3000MS);
IF Hash6 = 0 AND Hash7 = 0 THEN
    IF HasHashA AND (Alone.Q OR Seen[5] = 3 OR (HasHashB AND Seen[6] = Seen[46] AND Seen[7] = Seen[47])) THEN
        Active := 0; Hash6 := Seen[6]; Hash7 := Seen[7];
    ELSIF HasHashB AND (Alone.Q OR Seen[45] = 3) THEN
        Active := 40; Hash6 := Seen[46]; Hash7 := Seen[47];
    END_IF;
END_IF;
IsKnown := Hash6 <> 0 OR Hash7 <> 0;
IF Active = 0 THEN    (* The offset of the selected block *)
    Other := 40; IsSteady := IsSteadyA; IsSilent := SilenceA.Q; IsEligible := IsSteadyB AND NOT SilenceB.Q;
ELSE
    Other := 0; IsSteady := IsSteadyB; IsSilent := SilenceB.Q; IsEligible := IsSteadyA AND NOT SilenceA.Q;
END_IF;

(* The result. The timeout is a little longer than the station's deadline. *)
Timeout(IN := Request AND NOT Done, PT := T#1500MS);
IF NOT Request THEN
    Done := FALSE; Pass := FALSE;
ELSIF Timeout.Q THEN
    Done := TRUE;
ELSIF IsOpen AND Seen[Active + 12] <> 0 AND Seen[Active + 12] = Seen[Active + 8] AND Seen[Active + 13] = Number THEN
    Pass := Seen[Active + 12] = 1 AND Seen[Active + 9] = Recipe;
    Done := TRUE;
    MayLeave := MayLeave OR Seen[Active + 12] < 3;
END_IF;
IsOpen := IsOpen AND Request AND NOT Done;

(* The standby needs the last hash of the active member, or a confirmation. *)
IsNewHash := (Seen[Active + 6] <> 0 OR Seen[Active + 7] <> 0)
    AND (Seen[Active + 6] <> Hash6 OR Seen[Active + 7] <> Hash7);
NewHash(IN := IsKnown AND IsNewHash AND (IsSteady OR Seen[Active + 5] = 0), PT := T#40MS);
IF NewHash.Q OR (IsNewHash AND IsSteady AND Pass) THEN Hash6 := Seen[Active + 6]; Hash7 := Seen[Active + 7]; END_IF;
IF Seen[Other + 5] <> 3 THEN
    IsEligible := IsEligible AND Seen[Other + 6] = Hash6 AND Seen[Other + 7] = Hash7;
END_IF;

(* A member that replaces one which cannot inspect stays until its first verdict, or for 10 s. *)
Trial(IN := NOT MayLeave, PT := T#10000MS);
MayLeave := MayLeave OR Trial.Q;
Failure(IN := Seen[Active + 5] = 0, PT := T#150MS);
MustSwitch := IsSilent OR (Failure.Q AND MayLeave);
IF Seen[Active + 5] = 2 AND Seen[Other + 5] <> 2 AND (Done OR NOT Request) THEN    (* Planned *)
    MustSwitch := TRUE;
END_IF;
IF MustSwitch AND IsEligible AND Seen[Other + 5] <> 0 THEN
    MayLeave := IsSilent OR NOT Failure.Q;
    Done := Done OR IsOpen; IsOpen := FALSE;    (* The open part is rejected. *)
    Other := Active; Active := 40 - Other;
ELSIF Request AND NOT Done AND NOT IsOpen AND IsKnown AND NOT IsSilent AND Seen[Active + 10] = 1 THEN    (* Ready *)
    Number := Number MOD 32767 + 1;
    Out[Active + 2] := Number; Out[Active + 3] := Recipe;
    FOR Index := 22 TO 37 DO Out[Active + Index] := Out[Index]; END_FOR;    (* The part identifier *)
    IsOpen := TRUE;
END_IF;

Out[Other] := 0; Out[Other + 1] := 0; Out[Other + 4] := 0;
IF IsKnown THEN Out[Active + 4] := 1; ELSE Out[Active + 4] := 0; END_IF;
IF NOT IsOpen AND Seen[Active + 12] <> 0 THEN    (* Acknowledge *)
    Out[Active + 1] := 1;
ELSE
    Out[Active + 1] := 0;
END_IF;
IF IsOpen THEN Out[Active] := 1; ELSE Out[Active] := 0; END_IF;    (* The trigger comes last. *)
END_PROGRAM

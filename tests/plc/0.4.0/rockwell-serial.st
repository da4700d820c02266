Serial.DATA[Serial.LEN] := 0; COP(Serial.DATA[0], Line[22], 16);

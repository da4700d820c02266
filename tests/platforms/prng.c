// bcryptprimitives.dll for Wine 8, which lacks it. Rust's standard library does not start without this function.

#include <windows.h>
#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(BYTE *bytes, SIZE_T count) { return RtlGenRandom(bytes, count); }

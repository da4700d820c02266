// Gets a verdict for each image over HTTP, and exits with 0 only if all are OK. See docs/guides/csharp-and-cpp.md.

using System;
using System.Diagnostics;
using System.IO;
using System.Linq;
using System.Net.Http;
using System.Threading;
using System.Threading.Tasks;

// Keep one Inspector for each thread: it reuses its connections, and stays with the gateway that works.
sealed class Inspector
{
    const int AttemptsMax = 6;
    const int PauseMs = 100;

    // A proxy or a redirect would get the key.
    readonly HttpClient http = new HttpClient(new HttpClientHandler { UseProxy = false, AllowAutoRedirect = false });
    readonly string[] gateways;
    int current;

    public Inspector(string[] gateways, string key)
    {
        this.gateways = gateways;
        if (key != "") http.DefaultRequestHeaders.Add("X-Api-Key", key);
    }

    // Returns the model's verdict, or throws if there is none within the deadline.
    public async Task<string> VerdictAsync(string model, byte[] image, int deadlineMs)
    {
        var clock = Stopwatch.StartNew();
        for (var attempt = 1; ; attempt++)
        {
            // A frozen gateway must leave time for the other one.
            var timeoutMs = (int)Math.Max(1, Math.Min(deadlineMs / 2, deadlineMs - clock.ElapsedMilliseconds));
            var url = $"{gateways[current]}/v2/models/{model}/predict?verdict";
            var (status, text, retryAfterMs) = await PostAsync(url, image, timeoutMs).ConfigureAwait(false);
            if (status == 200) return text;

            var failure = status == 0 ? $"{url}: {text}" : $"{url}: status {status}: {text}";
            var isTemporary = status == 0 || status == 429 || (status >= 502 && status <= 504);
            if (!isTemporary || text.Contains("\"retryable\":false")) throw new IOException(failure);
            // Another gateway would evade the rate limit.
            if (status != 429) current = (current + 1) % gateways.Length;
            var pauseMs = Math.Max(PauseMs, retryAfterMs);
            var isTooLate = clock.ElapsedMilliseconds + pauseMs >= deadlineMs;
            if (attempt == AttemptsMax || isTooLate) throw new IOException(failure);
            await Task.Delay((int)pauseMs).ConfigureAwait(false);
        }
    }

    // The status is 0 if no whole response arrives.
    async Task<(int Status, string Text, double RetryAfterMs)> PostAsync(string url, byte[] image, int timeoutMs)
    {
        using (var timeout = new CancellationTokenSource(timeoutMs))
        using (var request = new HttpRequestMessage(HttpMethod.Post, url) { Content = new ByteArrayContent(image) })
        {
            request.Headers.Add("X-Request-Timeout-Ms", timeoutMs.ToString());
            try
            {
                using (var response = await http.SendAsync(request, timeout.Token).ConfigureAwait(false))
                {
                    var text = await response.Content.ReadAsStringAsync().ConfigureAwait(false);
                    var retryAfter = response.Headers.RetryAfter?.Delta ?? TimeSpan.Zero;
                    return ((int)response.StatusCode, text.TrimEnd('\n'), retryAfter.TotalMilliseconds);
                }
            }
            // Each runtime has its own exceptions for a broken connection and for a timeout.
            catch (Exception error)
            {
                return (0, timeout.IsCancellationRequested ? "timed out" : error.GetBaseException().Message, 0);
            }
        }
    }
}

static class Program
{
    // Returning from Main aborts the thread pool, which crashes Mono now and then.
    static void Main(string[] args) => Environment.Exit(Run(args));

    static int Run(string[] args)
    {
        if (args.Length < 4 || !int.TryParse(args[2], out var deadlineMs) || deadlineMs <= 0)
        {
            Console.Error.WriteLine("usage: verdict URL[,URL...] MODEL DEADLINE_MS IMAGE...");
            return 2;
        }
        var inspector = new Inspector(args[0].Split(','), Environment.GetEnvironmentVariable("LINESIDE_KEY") ?? "");
        var exitCode = 0;
        foreach (var file in args.Skip(3))
        {
            string result;
            try
            {
                result = inspector.VerdictAsync(args[1], File.ReadAllBytes(file), deadlineMs).GetAwaiter().GetResult();
            }
            catch (Exception error)
            {
                result = error.Message;
            }
            // Never compare with NOK: an error would pass the part.
            var isOk = result == "OK";
            Console.WriteLine(isOk ? "OK" : $"not OK: {result}");
            if (!isOk) exitCode = 1;
        }
        return exitCode;
    }
}

// Gets a verdict for each image over HTTP, and exits with 0 only if all are OK. See docs/guides/csharp-and-cpp.md.

#define NOMINMAX  // On Windows, curl.h would bring macros named min and max.
#include <curl/curl.h>

#include <algorithm>
#include <chrono>
#include <cstdlib>
#include <fstream>
#include <iostream>
#include <iterator>
#include <memory>
#include <sstream>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>
#include <vector>

using Clock = std::chrono::steady_clock;
using Milliseconds = std::chrono::duration<double, std::milli>;

// Keep one Inspector for each thread: it reuses its connections, and stays with the gateway that works.
class Inspector {
public:
    Inspector(std::vector<std::string> urls, std::string api_key) : gateways(std::move(urls)), key(std::move(api_key)) {
        if (!curl) throw std::runtime_error("libcurl cannot start");
    }

    // Returns the model's verdict, or throws if there is none within the deadline.
    std::string verdict(const std::string& model, const std::string& image, Milliseconds deadline) {
        const auto start = Clock::now();
        const auto left = [&]() -> Milliseconds { return deadline - (Clock::now() - start); };
        for (int attempt = 1;; attempt++) {
            // A frozen gateway must leave time for the other one. For libcurl, 0 would mean no timeout.
            const long timeout_ms = std::max(1L, static_cast<long>(std::min(deadline / 2, left()).count()));
            const std::string url = gateways.at(current) + "/v2/models/" + model + "/predict?verdict";
            const auto [status, text, retry_after] = post(url, image, timeout_ms);
            if (status == 200) return text;

            const std::runtime_error failure(url + (status ? ": status " + std::to_string(status) : "") + ": " + text);
            const bool is_temporary = status == 0 || status == 429 || (status >= 502 && status <= 504);
            if (!is_temporary || text.find("\"retryable\":false") != std::string::npos) throw failure;
            // Another gateway would evade the rate limit.
            if (status != 429) current = (current + 1) % gateways.size();
            const Milliseconds pause = std::max(pause_min, retry_after);
            if (attempt == attempts_max || pause >= left()) throw failure;
            std::this_thread::sleep_for(pause);
        }
    }

private:
    struct Response {
        long status;  // 0 if no whole response arrives.
        std::string text;
        Milliseconds retry_after;
    };

    Response post(const std::string& url, const std::string& image, long timeout_ms) {
        curl_slist* headers = curl_slist_append(nullptr, "Content-Type: application/octet-stream");
        headers = curl_slist_append(headers, ("X-Request-Timeout-Ms: " + std::to_string(timeout_ms)).c_str());
        if (!key.empty()) headers = curl_slist_append(headers, ("X-Api-Key: " + key).c_str());
        std::string text;
        curl_easy_reset(curl.get());
        curl_easy_setopt(curl.get(), CURLOPT_URL, url.c_str());
        curl_easy_setopt(curl.get(), CURLOPT_PROXY, "");  // A proxy would get the key.
        if (const char* ca = std::getenv("LINESIDE_CA")) curl_easy_setopt(curl.get(), CURLOPT_CAINFO, ca);
        curl_easy_setopt(curl.get(), CURLOPT_NOSIGNAL, 1L);
        curl_easy_setopt(curl.get(), CURLOPT_TIMEOUT_MS, timeout_ms);
        curl_easy_setopt(curl.get(), CURLOPT_HTTPHEADER, headers);
        curl_easy_setopt(curl.get(), CURLOPT_POSTFIELDS, image.data());
        curl_easy_setopt(curl.get(), CURLOPT_POSTFIELDSIZE_LARGE, static_cast<curl_off_t>(image.size()));
        curl_easy_setopt(curl.get(), CURLOPT_WRITEFUNCTION, append);
        curl_easy_setopt(curl.get(), CURLOPT_WRITEDATA, &text);
        const CURLcode code = curl_easy_perform(curl.get());
        curl_slist_free_all(headers);
        if (code != CURLE_OK) return {0, code == CURLE_OPERATION_TIMEDOUT ? "timed out" : curl_easy_strerror(code), {}};

        long status = 0;
        curl_off_t retry_after_s = 0;
        curl_easy_getinfo(curl.get(), CURLINFO_RESPONSE_CODE, &status);
        curl_easy_getinfo(curl.get(), CURLINFO_RETRY_AFTER, &retry_after_s);
        text.erase(text.find_last_not_of('\n') + 1);
        return {status, text, std::chrono::seconds(retry_after_s)};
    }

    static size_t append(char* bytes, size_t, size_t count, void* text) {
        static_cast<std::string*>(text)->append(bytes, count);
        return count;
    }

    static constexpr int attempts_max = 6;
    static constexpr Milliseconds pause_min{100};

    std::unique_ptr<CURL, decltype(&curl_easy_cleanup)> curl{curl_easy_init(), curl_easy_cleanup};
    std::vector<std::string> gateways;
    std::string key;
    size_t current = 0;
};

static std::string read_file(const std::string& path) {
    std::ifstream file(path, std::ios::binary);
    if (!file) throw std::runtime_error("cannot open " + path);
    return {std::istreambuf_iterator<char>(file), {}};
}

int main(int argc, char** argv) {
    int deadline_ms = 0;
    std::istringstream number(argc < 5 ? "" : argv[3]);
    if (!(number >> deadline_ms) || !number.eof() || deadline_ms <= 0) {
        std::cerr << "usage: verdict URL[,URL...] MODEL DEADLINE_MS IMAGE...\n";
        return 2;
    }
    std::vector<std::string> gateways;
    std::istringstream urls(argv[1]);
    for (std::string url; std::getline(urls, url, ',');) gateways.push_back(url);
    const char* key = std::getenv("LINESIDE_KEY");

    curl_global_init(CURL_GLOBAL_DEFAULT);
    Inspector inspector(gateways, key ? key : "");
    int exit_code = 0;
    for (int file = 4; file < argc; file++) {
        std::string result;
        try {
            result = inspector.verdict(argv[2], read_file(argv[file]), Milliseconds(deadline_ms));
        } catch (const std::exception& error) {
            result = error.what();
        }
        // Never compare with NOK: an error would pass the part.
        const bool is_ok = result == "OK";
        std::cout << (is_ok ? "OK" : "not OK: " + result) << std::endl;
        if (!is_ok) exit_code = 1;
    }
    return exit_code;
}

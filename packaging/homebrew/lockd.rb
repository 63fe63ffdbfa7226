# `make release` writes this with the release's own version and checksum to dist/lockd.rb, for a tap.
class Lockd < Formula
  include Language::Python::Virtualenv

  desc "Distributed lock service: a daemon, its command-line and its Python client"
  url "URL"
  sha256 "SHA256"
  license "Apache-2.0"

  depends_on "leveldb"
  depends_on "python@3.14"

  on_macos do
    depends_on arch: :arm64 # cryptography does not support Intel Macs.
  end

  def install
    venv = virtualenv_create(libexec, "python3.14", system_site_packages: false)
    # The virtual environment has no pip, so Homebrew's pip installs into it.
    pip = ["python3.14", "-m", "pip", "--python=#{libexec}/bin/python", "install", "--require-hashes",
           "--no-build-isolation"]
    system(*pip, "--requirement", "requirements/build.txt")
    system(*pip, "--use-pep517", "--requirement", "requirements/run.txt")
    venv.pip_install_and_link buildpath, build_isolation: false
    generate_completions_from_executable(bin/"lockd", "completion", shells: [:bash, :zsh, :fish])
  end

  service do
    run [opt_bin/"lockd", "serve", "--data-dir", var/"lockd"]
    keep_alive crashed: true
    log_path var/"log/lockd.log"
    error_log_path var/"log/lockd.log"
  end

  test do
    port = free_port
    node = spawn bin/"lockd", "serve", "--persistence", "memory", "--http", "off", "--listen", "127.0.0.1:#{port}"
    begin
      system bin/"lockd", "run", "--endpoint", "127.0.0.1:#{port}", "test", "--", "true"
    ensure
      Process.kill "TERM", node
      Process.wait node
    end
  end
end

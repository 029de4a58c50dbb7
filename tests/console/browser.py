"""A browser without a window: Chromium, driven by Selenium."""

import base64
import shutil

from selenium import webdriver
from selenium.common.exceptions import TimeoutException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.support.ui import WebDriverWait

WAIT_MAX_S = 20
SCREENSHOT_HEIGHT_MAX = 4000


class Browser:
    """One tab. Its console's errors are collected until `take_errors`."""

    def __init__(self):
        options = webdriver.ChromeOptions()
        options.binary_location = shutil.which("chromium")
        for argument in [
            "--headless",
            "--no-sandbox",
            "--disable-background-networking",
            "--disable-dev-shm-usage",
            "--hide-scrollbars",
        ]:
            options.add_argument(argument)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        self.driver = webdriver.Chrome(options=options, service=Service(shutil.which("chromedriver")))
        self.width = 1400

    def command(self, name, **parameters):
        """Sends a command of the Chrome DevTools protocol."""
        return self.driver.execute_cdp_cmd(name, parameters)

    def set_look(self, scheme, width):
        """`scheme` is light or dark."""
        self.width = width
        self.command("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        self.command(
            "Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=width < 500
        )

    def allow_scripts(self, allowed):
        self.command("Emulation.setScriptExecutionDisabled", value=not allowed)

    def open(self, url):
        self.driver.get(url)

    def find(self, selector):
        return self.driver.find_element(By.CSS_SELECTOR, selector)

    def text(self):
        """Returns the visible text of the page.

        One call finds the body and reads it. With two calls, a form that is being sent could replace the page between
        them.
        """
        return self.driver.execute_script("return document.body?.innerText ?? ''")

    def wait_for(self, what, condition):
        """Waits until `condition` holds for the text of the page, or fails with what was expected."""
        try:
            WebDriverWait(self.driver, WAIT_MAX_S).until(lambda _: condition(self.text()))
        except TimeoutException as error:
            raise AssertionError(
                f"{what} did not happen; the page at {self.driver.current_url} says:\n{self.text()}"
            ) from error

    def take_errors(self):
        """Returns what the page has written to the browser's console, without notes that are not errors."""
        return [entry["message"] for entry in self.driver.get_log("browser") if entry["level"] in ("SEVERE", "WARNING")]

    def width_of_page(self):
        """Returns the width of the content, which is more than that of the window if the page or a section scrolls
        sideways.
        """
        hidden = self.driver.execute_script(
            "return [...document.querySelectorAll('main > section')].map((part) => part.scrollWidth - part.clientWidth)"
        )
        return self.command("Page.getLayoutMetrics")["cssContentSize"]["width"] + max(hidden)

    def save_screenshot(self, path):
        """Saves the whole page, and not only what fits into the window."""
        height = min(self.command("Page.getLayoutMetrics")["cssContentSize"]["height"], SCREENSHOT_HEIGHT_MAX)
        clip = {"x": 0, "y": 0, "width": self.width, "height": height, "scale": 1}
        image = self.command("Page.captureScreenshot", captureBeyondViewport=True, clip=clip)
        path.write_bytes(base64.b64decode(image["data"]))

    def close(self):
        self.driver.quit()
